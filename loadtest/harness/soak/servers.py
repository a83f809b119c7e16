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

from harness import system
from harness.cluster import Settings
from harness.over_minio import ClusterOverMinio
from harness.workspace import Workspace

MEMORY_MIB = 256
RESTARTED = "n3"
# A fault lasts while its context is entered.
Fault = Callable[[], contextlib.AbstractContextManager[None]]


class Servers(ClusterOverMinio):
    def __init__(self, workspace: Workspace, settings: Settings, logs: Path) -> None:
        # Scrubs expire the history of segments whose writer was restarted.
        super().__init__(workspace, settings, MEMORY_MIB, logs, {"background_healing_interval": "15m"})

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
