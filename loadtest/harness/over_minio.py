"""Three nodes, a proxy and a coordinator over MinIO. Each is started by itself, with a limit of memory."""

import contextlib
import json
import shutil
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from harness import peers, system
from harness.cluster import Settings, configure, coordinated_by, deployment, numbered_nodes
from harness.errors import Failure
from harness.workspace import Process, Workspace, free_address


class ClusterOverMinio:
    def __init__(
        self,
        workspace: Workspace,
        settings: Settings,
        memory_mib: int,
        logs: Path | None = None,
        of_deployment: Settings | None = None,
    ) -> None:
        self.workspace, self.logs, self.memory_mib = workspace, logs or workspace.folder, memory_mib
        self.minio = peers.Minio(workspace, [workspace.folder / "drive"])
        self.store_folder = workspace.folder / "drive/tako/c"
        self.nodes = {node.id: node for node in numbered_nodes([1, 2, 3])}
        self.proxy, coordinator = free_address(), free_address()
        self.http = {"c1": coordinator, "p1": self.proxy} | {it.id: it.http for it in self.nodes.values()}
        placed = deployment(list(self.nodes.values())) | dict(of_deployment or {})
        layout = {**coordinated_by(coordinator), "deployments": {"d": placed}}
        file = configure(workspace, "cluster", {**layout, "store": "s3://tako/c", **settings})
        member = ["--coordinator", coordinator, "--memory", f"{memory_mib}MiB"]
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

    def replace(self, name: str) -> None:
        with self.phase("a node replaced by an empty one"):
            self.processes[name].kill()
            shutil.rmtree(self.var(name))
            self.start(name)
            self.processes[name].wait_until("it serves", self.nodes[name].serves, 900)

    def expect_all_running(self) -> None:
        for process in (self.minio.process, *self.processes.values()):
            if not process.is_running():
                raise process.failure(f"it ended by itself, with exit code {process.child.returncode}")

    def sql(self, path: str, sql: str, **more: object) -> Any:
        """Runs a script through the proxy, without retries, and returns its rows."""
        return json.loads(self.proxy.ask("POST", f"/sql/{path}", json.dumps({"sql": sql, **more}))).get(
            "rows"
        )

    def run(self, *words: object) -> str:
        """Runs a command of `tako` on this cluster, and returns all that it said."""
        variables = {"TAKO_URL": self.proxy.url, "TAKO_COORDINATOR": str(self.http["c1"])}
        command = [self.workspace.programs.tako(), *words]
        process = self.workspace.start("command", *command, variables=variables | self.minio.variables())
        if code := process.child.wait():
            raise process.failure(f"exit code {code}")
        return process.said()

    @contextlib.contextmanager
    def phase(self, name: str) -> Iterator[None]:
        """Prints the time and the peak of memory of some work. Fails if a process exceeds its limit."""
        ended, begun = threading.Event(), time.monotonic()
        with ThreadPoolExecutor(1) as pool:
            watching = pool.submit(self.peak_mib, ended)
            try:
                yield
            finally:
                seconds = time.monotonic() - begun
                ended.set()
        mib, process = watching.result()
        print(f"{name}: {seconds:.1f} s; at most {mib:.0f} MiB, on {process}", flush=True)
        self.workspace.figures.note(name, seconds=seconds, peak_mib=mib)
        self.expect_all_running()
        if mib > 1.25 * self.memory_mib:
            raise Failure(f"{process} took more than a quarter above its {self.memory_mib} MiB")

    def peak_mib(self, ended: threading.Event) -> tuple[float, str]:
        """The most memory that a process has taken with its SQL processes, and its name."""
        peak = (0.0, "")
        while not peak[1] or not ended.wait(1):
            for name, process in self.processes.items():
                mib = 0.0
                for pid in (process.pid, *system.descendants(process.pid)):
                    # It may end meanwhile.
                    with contextlib.suppress(OSError, StopIteration):
                        mib += system.memory_mib(pid, "RssAnon")
                peak = max(peak, (mib, name))
        return peak
