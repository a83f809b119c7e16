"""Reads and writes of clusters with more and more nodes, each of which gets the same small share of a core.

A node that has used its share of a tenth of a second is suspended for the rest of it, as in a container
with a limit. The proxy and the load generator are not limited. Every answer is verified. The sizes take turns,
and each round has new clusters.
"""

import contextlib
import os
import signal
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Annotated

from harness import system
from harness.cluster import Cluster, deployment, numbered_nodes
from harness.load import Bench
from harness.workspace import Workspace

TINY = ["--counts 3 4 --share 0.5 --seconds 1 --clients 2 --rounds 2"]
PERIOD_SECONDS = 0.1
READ_SHARES = {"reads": 1, "writes": 0}


@dataclass(frozen=True)
class Options:
    counts: Annotated[tuple[int, ...], "numbers of nodes"] = (3, 6, 12)
    share: Annotated[float, "the part of a core that each node gets"] = 0.03
    clients: Annotated[int, "number of connections for each node"] = 32
    seconds: Annotated[int, "time for each load"] = 10
    rounds: Annotated[int, "number of rounds"] = 5


def ration(pids: Sequence[int], share: float, ended: threading.Event) -> None:
    """A process that overdraws its time has less in the next periods. It cannot save any."""
    allowed = {pid: system.processor_seconds(pid) for pid in pids}
    while not ended.is_set():
        until, running = time.monotonic() + PERIOD_SECONDS, set[int]()
        for pid in pids:
            used = system.processor_seconds(pid)
            allowed[pid] = min(allowed[pid], used) + share * PERIOD_SECONDS
            if used < allowed[pid]:
                running.add(pid)
            os.kill(pid, signal.SIGCONT if pid in running else signal.SIGSTOP)
        while time.monotonic() < until:
            time.sleep(0.001)
            for pid in [it for it in running if allowed[it] < system.processor_seconds(it)]:
                os.kill(pid, signal.SIGSTOP)
                running.remove(pid)


@contextlib.contextmanager
def limited(pids: Sequence[int], share: float) -> Iterator[None]:
    ended = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        rationing = pool.submit(ration, pids, share, ended)
        try:
            yield
        finally:
            ended.set()
            rationing.exception()
            for pid in pids:
                os.kill(pid, signal.SIGCONT)
    rationing.result()


def measure_cluster(workspace: Workspace, count: int, options: Options) -> None:
    nodes = numbered_nodes(range(1, count + 1))
    layout = {"deployments": {"d": deployment(*([node] for node in nodes), buckets_per_key=3)}}
    cluster = Cluster(workspace, layout, nodes=nodes)
    pids = [cluster.pid(node.id) for node in nodes]
    for kind, read_share in READ_SHARES.items():
        load = ["--keys", 2000, "--value-size", "1KiB", "--prefix", kind, "--read-share", read_share]
        size = ["--connections", count * options.clients, "--duration", f"{options.seconds}s"]
        bench = Bench(workspace, cluster.proxy, *load, *size, "--warmup", "2s")
        bench.wait_for_preload()
        before, begun = list(map(system.processor_seconds, pids)), time.monotonic()
        with limited(pids, options.share):
            target = bench.finish()
        given = options.share * (time.monotonic() - begun)
        used = [(system.processor_seconds(pid) - it) / given for pid, it in zip(pids, before, strict=True)]
        rate = target[kind]["rate_per_second"]
        workspace.figures.note(f"{kind}: {count}", rate=rate, errors=sum(target["errors"].values()))
        shares = f"nodes used {min(used):.0%} to {max(used):.0%} of their shares"
        print(f"{count} nodes: {rate:.0f} {kind} a second; {shares}; errors: {target['errors']}")


def measure(workspace: Workspace, options: Options) -> None:
    for _ in range(options.rounds):
        for count in options.counts:
            with workspace.inner() as part:
                measure_cluster(part, count, options)
    fewest, *others = options.counts
    for count in others:
        gains = {it: workspace.figures.ratio(f"{it}: {count}", f"{it}: {fewest}") for it in READ_SHARES}
        print(f"{count} nodes over {fewest}:", ", ".join(f"{kind} {it:.2f}" for kind, it in gains.items()))
