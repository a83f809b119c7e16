"""Three nodes, a proxy and a coordinator over MinIO, and the faults that they meet.

A restart would hide a leak. So only n3 is ever restarted, and all other processes are frozen instead.
"""

import contextlib
import os
import shutil
import signal
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from harness import peers, system
from harness.cluster import Settings, configure, coordinated_by, deployment, numbered_nodes
from harness.workspace import Process, Workspace, free_address

MEMORY_MIB = 256
RESTARTED = "n3"
# A fault lasts while its context is entered.
Fault = Callable[[], contextlib.AbstractContextManager[None]]


class Servers:
    def __init__(self, workspace: Workspace, settings: Settings, logs: Path) -> None:
        self.workspace, self.logs = workspace, logs
        self.minio = peers.Minio(workspace, [workspace.folder / "drive"])
        self.store_folder = workspace.folder / "drive/tako/soak"
        self.nodes = {node.id: node for node in numbered_nodes([1, 2, 3])}
        self.proxy, coordinator = free_address(), free_address()
        self.http = {"c1": coordinator, "p1": self.proxy} | {it.id: it.http for it in self.nodes.values()}
        # Scrubs expire the history of segments whose writer was restarted.
        placed = deployment(list(self.nodes.values())) | {"background_healing_interval": "15m"}
        layout = {**coordinated_by(coordinator), "deployments": {"d": placed}}
        file = configure(workspace, "cluster", {**layout, "store": "s3://tako/soak", **settings})
        member = ["--coordinator", coordinator, "--memory", f"{MEMORY_MIB}MiB"]
        self.commands: dict[str, list[object]] = {
            "c1": ["coordinator", "--config", file],
            **{name: ["node", *member] for name in self.nodes},
            "p1": ["proxy", *member, "--port", self.proxy.port],
        }
        self.processes: dict[str, Process] = {}
        for name in self.commands:
            self.start(name)
        self.processes["p1"].wait_for_answer(self.proxy, "/readyz?replicas=all")

    def var(self, name: str) -> Path:
        return self.workspace.folder / name

    def start(self, name: str) -> None:
        command = [self.workspace.programs.tako(), *self.commands[name], "--id", name]
        places = ["--var", self.var(name), "--log-file", self.logs / f"{name}.log"]
        self.processes[name] = self.workspace.start(name, *command, *places, variables=self.minio.variables())

    def expect_all_running(self) -> None:
        for process in (self.minio.process, *self.processes.values()):
            if not process.is_running():
                raise process.failure(f"it ended by itself, with exit code {process.child.returncode}")

    @contextlib.contextmanager
    def frozen(self, name: str) -> Iterator[None]:
        process = self.minio.process if name == "store" else self.processes[name]
        process.child.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            process.child.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def stopped(self, number: signal.Signals, loses_disk: bool = False) -> Iterator[None]:
        self.processes[RESTARTED].stop(number)
        if loses_disk:
            shutil.rmtree(self.var(RESTARTED))
        yield
        self.start(RESTARTED)
        self.processes[RESTARTED].wait_until("it serves", self.nodes[RESTARTED].serves, 900, every=0.5)

    @contextlib.contextmanager
    def without_sql_processes(self, name: str) -> Iterator[None]:
        for pid in system.descendants(self.processes[name].pid):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        yield

    def faults(self) -> dict[str, Fault]:
        """One round, in its order."""
        return {
            "n3 is killed": partial(self.stopped, signal.SIGKILL),
            "n1 is frozen": partial(self.frozen, "n1"),
            "the store is frozen": partial(self.frozen, "store"),
            "n3 is stopped": partial(self.stopped, signal.SIGTERM),
            "the proxy is frozen": partial(self.frozen, "p1"),
            "n2 is frozen": partial(self.frozen, "n2"),
            "n3 loses its disk": partial(self.stopped, signal.SIGKILL, loses_disk=True),
            "the coordinator is frozen": partial(self.frozen, "c1"),
            "the SQL processes of n1 are killed": partial(self.without_sql_processes, "n1"),
            "n3 is frozen": partial(self.frozen, RESTARTED),
        }
