"""How long moves take, at any size of data.

It writes the data to three nodes, with a folder as the store; that needs about three times their size.
Under load, it then attaches a bucket of three new nodes, detaches it, and so on. It compares each move with
the 10 s before it, because the speed of a shared machine varies. At the end, it replaces one node three
times by an empty one. In a real cluster, old and new nodes share no disk, so latencies mean something only
with --others. Needs ss.
"""

import os
import re
import shutil
import signal
import statistics
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Literal

from harness import system
from harness.cluster import Node, configure, coordinated_by, deployment, numbered_nodes, request_steps
from harness.figures import percentile
from harness.load import Answer, Bench, read_answers
from harness.programs import output_of, require
from harness.workspace import Process, Workspace, free_address, wait

TINY = ["1 --value-kib 64 --keys 100 --rate 200 --moves 2"]
PART_MIB = 512
# Of `tako bench`.
WARMUP_SECONDS = 2
KINDS = ("read", "write")


@dataclass(frozen=True)
class Options:
    megabytes: Annotated[int, "size of the data"]
    value_kib: Annotated[int, "size of their values"] = 1024
    moves: Annotated[int, "number of moves"] = 4
    rate: Annotated[int, "requests a second of the load"] = 1000
    keys: Annotated[int, "values of 1 KiB that the load uses"] = 100_000
    no_load: Annotated[bool, "move without load"] = False
    mirrors: Annotated[Literal[1, 3], "nodes of a bucket; processes that wait for a core spoil latencies"] = 3
    others: Annotated[
        Path | None, "folder for the store and the new nodes, on another disk or in /dev/shm"
    ] = None


@dataclass(frozen=True)
class Span:
    """In seconds since 1970."""

    begin: float
    end: float


class MovingCluster:
    """The deployment `one` has the old nodes, and `two` also the new ones."""

    def __init__(self, workspace: Workspace, options: Options) -> None:
        self.workspace, self.others = workspace, workspace.temporary_folder(options.others)
        self.old, self.new = (numbered_nodes(range(first, first + options.mirrors)) for first in (1, 4))
        self.coordinator, self.proxy, self.store = free_address(), free_address(), self.others / "store"
        self.processes: dict[str, Process] = {}
        self.start("coordinator", "c1", workspace.folder, "--config", self.configure("one"))
        for node in self.old:
            self.start_node(node, workspace.folder)
        proxy = self.start(
            "proxy", "p1", workspace.folder, "--coordinator", self.coordinator, "--port", self.proxy.port
        )
        for node in self.old:
            self.processes[node.id].wait_for_answer(node.http, "/readyz")
        proxy.wait_for_answer(self.proxy, "/readyz")

    def configure(self, active: str, **more: str) -> Path:
        layouts = {"one": deployment(self.old), "two": deployment(self.old, self.new)}
        settings = {**coordinated_by(self.coordinator), "store": {"url": f"file://{self.store}"}, **more}
        file = configure(
            self.workspace, "cluster", {**settings, "active_deployment": active, "deployments": layouts}
        )
        if "c1" in self.processes:
            self.processes["c1"].child.send_signal(signal.SIGHUP)
        return file

    def start(self, role: str, name: str, place: Path, *options: object) -> Process:
        command = [self.workspace.programs.tako(), role, "--id", name, "--var", place / name, *options]
        self.processes[name] = self.workspace.start(name, *command)
        return self.processes[name]

    def start_node(self, node: Node, place: Path) -> Process:
        # Without --memory, each node would size its caches for the whole machine.
        memory_mib = system.machine_memory_mib() // (len(self.old) + len(self.new))
        options = ["--store", f"file://{self.store}", "--memory", f"{memory_mib}MiB"]
        return self.start("node", node.id, place, "--coordinator", self.coordinator, *options)

    def received_kib(self, nodes: Sequence[Node]) -> int:
        """All of it is RPC, because the store is a folder."""
        lines = output_of("ss", "-tinHOp", "state", "established").stdout.splitlines()
        own = [line for line in lines for node in nodes if f"pid={self.processes[node.id].pid}," in line]
        return sum(map(int, re.findall(r"bytes_received:(\d+)", "".join(own)))) // 1024

    def move(self, number: int, active: str, target: str) -> Span:
        coordinator, had = self.processes["c1"], self.received_kib(self.new)
        with coordinator.log.open("rb") as log:
            log.seek(0, os.SEEK_END)
            news = bytearray()

            # It reads the log, because requests would take processor time from the measured nodes.
            def ms_until(*phases: str) -> int:
                def is_logged() -> bool:
                    news.extend(log.read())
                    return any(f'phase="{phase}"'.encode() in news for phase in phases)

                coordinator.wait_until(f"the phase {phases[0]}", is_logged, every=0.01)
                return round(1000 * (time.time() - begun))

            begun = time.time()
            self.configure(active, target_deployment=target)
            both = ms_until("write-both")
            # Making the target the active deployment finishes the move.
            self.configure(target)
            serves, ended = ms_until("leave", "ended"), ms_until("ended")
        received = self.received_kib(self.new) - had
        self.workspace.figures.note(
            f"move to {target}", serving_seconds=serves / 1000, seconds=ended / 1000, received_kib=received
        )
        print(
            f"move {number}, {active} to {target}: writes go to both sets after {both} ms;"
            f" reads and writes go to the target after {serves} ms; the move ends after {ended} ms;"
            f" the new nodes have then received {received} KiB"
        )
        return Span(begun, begun + ended / 1000)

    def replace(self, node: Node) -> None:
        self.processes[node.id].kill()
        for place in (self.workspace.folder, self.others):
            shutil.rmtree(place / node.id, ignore_errors=True)
        process = self.start_node(node, self.others)
        seconds = process.wait_until("it serves", lambda: "state=Serving" in process.said())
        received = self.received_kib([node])
        print(f"an empty {node.id} serves after {1000 * seconds:.0f} ms and has received {received} KiB")


def fill(workspace: Workspace, cluster: MovingCluster, options: Options) -> None:
    def written_bytes() -> int:
        return sum(system.written_bytes(cluster.processes[node.id].pid) for node in cluster.old)

    def is_at_rest() -> bool:
        before = written_bytes()
        workspace.pause(5)
        return written_bytes() - before < 1_000_000

    # In parts, because a slow disk may not follow the load, and the journals would fill up.
    for part, done in enumerate(range(0, options.megabytes, PART_MIB), 1):
        keys = min(PART_MIB, options.megabytes - done) * 1024 // options.value_kib
        data = ["--prefix", f"data{part}/", "--keys", keys, "--value-size", f"{options.value_kib}KiB"]
        Bench(
            workspace, cluster.proxy, *data, "--connections", 4, "--read-share", 1, "--duration", "1s"
        ).finish()
        request_steps(workspace, cluster.coordinator, [node.http for node in cluster.old])
    # The work that the writes cause, above all compaction, is no part of a move.
    os.sync()
    print(f"compaction ended after {wait('the end of compaction', is_at_rest, seconds_max=900):.0f} s")
    print(f"store: {system.disk_mib(cluster.store)} MB")


def print_latencies(answers: list[Answer], moves: list[Span], window: float) -> None:
    def within(spans: Sequence[Span], kind: str) -> list[float]:
        of_kind = (it for it in answers if it.kind == kind)
        return [
            it.latency_ms
            for it in of_kind
            if any(span.begin <= it.due_unix_seconds <= span.end for span in spans)
        ]

    def at(spans: Sequence[Span], kind: str, percent: int) -> float:
        # At a low rate, a short move may have no request.
        return percentile(within(spans, kind) or [float("nan")], percent)

    def show(name: str, spans: Sequence[Span]) -> None:
        figures = [
            f"{kind}s " + ", ".join(f"p{it} {at(spans, kind, it):.2f}" for it in (50, 90, 99))
            for kind in KINDS
        ]
        print(
            f"{name}: {sum(len(within(spans, kind)) for kind in KINDS)} requests; {' ms; '.join(figures)} ms"
        )

    before = [Span(move.begin - window, move.begin) for move in moves]
    after = [Span(move.begin, move.begin + window) for move in moves]
    show("all requests", [Span(0, float("inf"))])
    show(f"in the {window:g} s before the orders", before)
    for name, spans in {f"in the {window:g} s after the orders": after, "during the moves": moves}.items():
        show(name, spans)
        for kind in KINDS:
            each = [
                at([span], kind, 99) / at([quiet], kind, 99)
                for span, quiet in zip(spans, before, strict=True)
            ]
            print(
                f"    p99 of {kind}s: {at(spans, kind, 99) / at(before, kind, 99):.2f} x before;"
                f" move by move {', '.join(f'{ratio:.2f}' for ratio in each)},"
                f" median {statistics.median(each):.2f}"
            )


def move_under_load(workspace: Workspace, cluster: MovingCluster, options: Options) -> None:
    window, file = workspace.pause_seconds(10), workspace.folder / "answers.csv"
    load = ["--mode", "open", "--rate", f"{options.rate}/s", "--connections", 64, "--read-share", 0.5]
    data = ["--keys", options.keys, "--value-size", "1KiB"]
    bench = Bench(
        workspace, cluster.proxy, *load, *data, "--duration", f"{4 * options.moves + 1}m", "--answers", file
    )
    bench.wait_for_preload()
    # The preloaded values go to the store meanwhile, as in a cluster that has run for long.
    time.sleep(max(window, WARMUP_SECONDS))
    moves, stolen_before, begun = [], system.stolen_seconds(), time.monotonic()
    for number in range(1, options.moves + 1):
        # The quiet time that the move is compared with.
        time.sleep(window)
        moves.append(cluster.move(number, *direction(number)))
        time.sleep(max(0, moves[-1].begin + 1.1 * window - time.time()))
    share = (system.stolen_seconds() - stolen_before) / (time.monotonic() - begun) / system.processors()
    print(f"used by other virtual machines on this host: {100 * share:.0f} % of the processor time")
    target = bench.finish(early=True)
    print(
        f"errors {target['errors'] or 'none'}, wrong answers {target['verification']['violations'] or 'none'}"
    )
    print_latencies(read_answers(file), moves, window)
    for line in bench.process.said().splitlines():
        if "refused:" in line:
            print(line)


def direction(number: int) -> list[str]:
    return ["one", "two"] if number % 2 else ["two", "one"]


def measure(workspace: Workspace, options: Options) -> None:
    require("ss")
    cluster = MovingCluster(workspace, options)
    print(f"== {options.megabytes} MB in values of {options.value_kib} KiB")
    workspace.figures.note("data", mib=options.megabytes)
    fill(workspace, cluster, options)
    for process in [cluster.start_node(node, cluster.others) for node in cluster.new]:
        process.wait_until("its first line", process.said)
    if options.no_load:
        for number in range(1, options.moves + 1):
            cluster.move(number, *direction(number))
    else:
        move_under_load(workspace, cluster, options)
    if options.mirrors > 1:
        for _ in range(3):
            cluster.replace(cluster.old[1])
