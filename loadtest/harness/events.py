"""Carries out the orders that a scenario's events give through the script `order`; see loadtest/README.md."""

import contextlib
import ctypes
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from harness.cluster import Cluster, Node
from harness.errors import Failure
from harness.programs import ENTRY
from harness.workspace import Process, wait

ORDER = Path(__file__).with_name("order")
# Programs that load at the same time would take all cores. The coordinator still gathers them in one move.
SECONDS_BETWEEN_NODES = 0.04
# Arguments of renameat2(2).
AT_FDCWD, RENAME_EXCHANGE = -100, 2


class Orders:
    def __init__(
        self,
        cluster: Cluster,
        nodes: Sequence[Node],
        node_options: Sequence[object],
        joined_folder: Path,
        neighbour_options: Sequence[object],
    ) -> None:
        self.cluster, self.workspace = cluster, cluster.workspace
        self.nodes = {node.id: node for node in nodes}
        self.node_options, self.joined_folder, self.neighbour_options = (
            node_options,
            joined_folder,
            neighbour_options,
        )
        # The nodes that orders started. The others are children of `tako cluster`.
        self.started: dict[str, Process] = {}
        self.joined: list[Process] = []
        os.mkfifo(cluster.var / "orders")
        threading.Thread(target=self.listen, daemon=True).start()
        self.workspace.callback(self.hang_up)

    def hang_up(self) -> None:
        """Ends each `order` that still waits."""
        for pipe in self.cluster.var.glob("answer.*"):
            with contextlib.suppress(OSError):
                os.close(os.open(pipe, os.O_WRONLY | os.O_NONBLOCK))

    def listen(self) -> None:
        # Being a writer too, it never reads the end of the file.
        with os.fdopen(os.open(self.cluster.var / "orders", os.O_RDWR)) as lines:
            for line in lines:
                answer, _, order = line.partition(" --")
                threading.Thread(target=self.answer, args=[Path(answer), order.split()], daemon=True).start()

    def answer(self, pipe: Path, words: list[str]) -> None:
        orders: Mapping[str, Callable[..., str | None]] = {
            it.__name__.replace("_", "-"): it
            for it in (
                self.kill,
                self.start,
                self.launch,
                self.address,
                self.join,
                self.leave,
                self.neighbour,
                self.swap_store,
            )
        }
        outcome = "1 the order failed"
        try:
            if not words or words[0] not in orders:
                raise Failure("the orders are " + ", ".join(f"--{name}" for name in orders))
            outcome = f"0 {orders[words[0]](*words[1:]) or ''}"
        except (Failure, OSError, TypeError, ValueError) as error:
            print(error, file=sys.stderr)
        finally:
            pipe.write_text(f"{outcome}\n")

    def node(self, node_id: str) -> Node:
        if node_id not in self.nodes:
            raise Failure(f"there is no node {node_id}, only {', '.join(self.nodes)}")
        return self.nodes[node_id]

    def run_node(self, name: str, *options: object, **variables: str) -> Process:
        command = [self.workspace.programs.tako(), "node", *options, *self.node_options]
        return self.workspace.start(name, *command, variables={**(self.cluster.variables or {}), **variables})

    def kill(self, node_id: str) -> None:
        if process := self.started.pop(self.node(node_id).id, None):
            process.kill()
            return
        pid = self.cluster.pid(node_id)
        os.kill(pid, signal.SIGKILL)

        def is_gone() -> bool:
            try:
                os.kill(pid, 0)
            except ProcessLookupError:
                return True
            return False

        wait(f"the end of {node_id}", is_gone, every=0.02)

    def launch(self, node_id: str) -> None:
        place = ["--coordinator", self.cluster.coordinator, "--var", self.cluster.var]
        self.started[node_id] = self.run_node(node_id, "--id", self.node(node_id).id, *place)

    def start(self, node_id: str) -> None:
        self.launch(node_id)
        self.started[node_id].wait_until("it serves", self.node(node_id).serves, every=0.1)

    def address(self, node_id: str) -> str:
        node = self.node(node_id)
        return f"{node.id}={node.http}:{node.rpc.port}"

    def join(self, count: str) -> None:
        place = ["--join", self.cluster.coordinator, "--var", self.joined_folder]
        for _ in range(int(count)):
            self.joined.append(self.run_node(f"joined-{len(self.joined)}", *place, TOKIO_WORKER_THREADS="1"))
            time.sleep(SECONDS_BETWEEN_NODES)
        self.wait_for_move()

    def leave(self) -> None:
        while self.joined:
            self.joined.pop(0).child.terminate()
            time.sleep(SECONDS_BETWEEN_NODES)
        self.wait_for_move()

    def wait_for_move(self) -> None:
        count = len(self.cluster.nodes) + len(self.joined)

        def has_ended() -> bool:
            time.sleep(2)
            return {"tako_migration 0", f"tako_wanted_nodes {count}"} <= set(
                self.cluster.coordinator.get("/metrics").splitlines()
            )

        wait(f"a cluster of {count} nodes", has_ended, every=0)

    def neighbour(self, scenario: str, rate: str) -> None:
        command = [ENTRY, "scenario", scenario, "--rate", rate, "--out", self.workspace.folder]
        other = self.workspace.start(
            "neighbour", *command, *self.neighbour_options, last_signal=signal.SIGTERM
        )
        if code := other.child.wait():
            raise other.failure(f"exit code {code}")

    def swap_store(self) -> None:
        """Exchanges the store's folder with a file, in one step. Between two, a node would create the folder again."""
        store, other = self.cluster.var / "store", self.cluster.var / "store.away"
        other.touch()
        libc = ctypes.CDLL(None, use_errno=True)
        if libc.renameat2(AT_FDCWD, bytes(store), AT_FDCWD, bytes(other), RENAME_EXCHANGE):
            raise Failure(f"cannot exchange {store}: {os.strerror(ctypes.get_errno())}")
