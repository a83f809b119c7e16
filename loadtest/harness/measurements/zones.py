"""Large clusters in three zones: an idle node, a new configuration, a lost zone, and growth.

Each node has a network namespace, with 2 ms for a round trip between zones. Under verified load, a zone is
lost with its disks and comes back empty, and then a tenth more nodes join. A size takes about four minutes.
Needs `ip`, `unshare` and `nsenter`, and touches no network but its own.
"""

import contextlib
import json
import shutil
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

from harness import network, system
from harness.cluster import configure, coordinated_by
from harness.errors import BadOption, Failure, expect
from harness.load import Bench
from harness.network import ZONES, Network, address, zone
from harness.programs import ENTRY
from harness.web import Address
from harness.workspace import Process, Workspace, wait

TINY = ["--nodes 3"]
# No other program has ports in these namespaces.
COORDINATOR, PROXY = Address(4710, address(0)), Address(8080, address(0))
HTTP_PORT, RPC_PORT = 5711, 4711
IDLE_SECONDS = 30
LOST_ZONE = 2
VALUES = 200


@dataclass(frozen=True)
class Options:
    nodes: Annotated[tuple[int, ...], "one cluster for each number of nodes"] = (6, 60)
    idle: Annotated[bool, "only the idle node and the new configuration"] = False


@dataclass(frozen=True)
class Usage:
    """What an average node has used up to a moment."""

    moment: float
    processor_seconds: float
    sent_bytes: float


def until(what: str, holds: Callable[[], object]) -> float:
    return wait(what, holds, seconds_max=300, every=0.2)


def status() -> Any:
    return json.loads(PROXY.get("/cluster"))


class ZonedCluster:
    """Each node is a bucket and a host. The coordinator and the proxy are on host 0."""

    def __init__(self, workspace: Workspace, size: int) -> None:
        self.workspace, self.size = workspace, size
        self.network = Network(workspace, size + max(1, size // 10))
        self.nodes: dict[int, Process] = {}
        self.others = [
            self.start(0, "c1", "coordinator", "--id", "c1", "--config", self.configure()),
            self.start(
                0, "p1", "proxy", "--coordinator", COORDINATOR, "--host", PROXY.host, "--port", PROXY.port
            ),
        ]
        for host in range(1, size + 1):
            self.start_node(host)

    def start(self, host: int, name: str, *arguments: object) -> Process:
        command = [*self.network.entering(host), self.workspace.programs.tako(), *arguments]
        return self.workspace.start(name, *command, "--insecure", "--var", self.workspace.folder / name)

    def start_node(self, host: int) -> None:
        place = ["--id", f"n{host}", "--coordinator", str(COORDINATOR)]
        if self.size < host:
            place = ["--join", f"{address(1)}:{RPC_PORT}", "--zone", ZONES[zone(host)]]
        self.nodes[host] = self.start(host, f"n{host}", "node", "--memory", "512MiB", *place)

    def configure(self, **more: str) -> Path:
        ports = {"http_port": HTTP_PORT, "rpc_port": RPC_PORT}
        buckets = {
            f"b{host}": {f"n{host}": {"host": address(host), **ports, "zone": ZONES[zone(host)]}}
            for host in range(1, self.size + 1)
        }
        settings = {
            "store": f"file://{self.workspace.folder}/store",
            "partitions": max(32, 1 << (self.size - 1).bit_length()),
            "deployments": {"d": {"hash": {"buckets_per_key": 3}, "buckets": buckets}},
        }
        return configure(self.workspace, "cluster", {**coordinated_by(COORDINATOR), **settings, **more})

    def is_whole(self) -> bool:
        now = status()
        serving = [node for node in now["nodes"] if node["live"] and node["state"] == "serving"]
        return len(serving) == len(self.nodes) and now["health"]["state"] == "whole" and not now["migration"]

    def note(self, **quantities: float) -> None:
        self.workspace.figures.note(f"nodes: {self.size}", **quantities)

    def until_whole(self, event: str) -> float:
        seconds = until(f"the {event}", self.is_whole)
        self.note(**{f"{event}_seconds": seconds})
        return seconds

    def mean(self, of: Callable[[int], float]) -> float:
        return statistics.mean(of(node.pid) for node in self.nodes.values())

    def usage(self) -> Usage:
        sent = self.mean(
            lambda pid: int(Path(f"/proc/{pid}/net/dev").read_text().split("eth0:")[1].split()[8])
        )
        return Usage(time.monotonic(), self.mean(system.processor_seconds), sent)


@contextlib.contextmanager
def under_load(workspace: Workspace, size: int, name: str) -> Iterator[None]:
    load = ["--mode", "open", "--rate", "200/s", "--read-share", 0.5, "--keys", 500, "--duration", "20m"]
    bench = Bench(workspace, PROXY, *load)
    bench.wait_for_preload()
    time.sleep(5)
    yield
    target = bench.finish(early=True)
    total = target["total"]
    workspace.figures.note(
        f"{size}: {name}", p99_ms=total["latency"]["p99_us"] / 1000, errors=sum(target["errors"].values())
    )
    times = ", ".join(f"{it} {total['latency'][f'{it}_us'] / 1000:.0f} ms" for it in ("p50", "p99", "max"))
    print(f"  load while {name}: {total['requests']} answers, none wrong, errors {target['errors']}; {times}")


def open_connections(pid: int) -> int:
    return [row.split()[3] for row in Path(f"/proc/{pid}/net/tcp").read_text().splitlines()].count("01")


def measure_idle(workspace: Workspace, cluster: ZonedCluster) -> None:
    # The first writes to the store, and the calls of a start, are over by then.
    workspace.pause(IDLE_SECONDS)
    first = cluster.usage()
    workspace.pause(IDLE_SECONDS)
    idle = cluster.usage()
    core = (idle.processor_seconds - first.processor_seconds) / (idle.moment - first.moment)
    rate = (idle.sent_bytes - first.sent_bytes) / (idle.moment - first.moment)
    memory = cluster.mean(lambda pid: system.memory_mib(pid, "RssAnon"))
    print(f"  an idle node: {100 * core:.2f} % of a core, {rate / 1000:.1f} kB/s sent,", end=" ")
    connections = cluster.mean(open_connections)
    cluster.note(core_percent=100 * core, kb_rate=rate / 1000, connections=connections, mib=memory)
    print(f"{connections:.0f} connections, {memory:.1f} MiB")
    epoch = status()["epoch"]
    cluster.configure(request_deadline="9s")
    took = until("the configuration", lambda: all(epoch < it.get("epoch", 0) for it in status()["nodes"]))
    workspace.pause(5)
    last = cluster.usage()
    seconds = last.processor_seconds - idle.processor_seconds - core * (last.moment - idle.moment)
    sent = last.sent_bytes - idle.sent_bytes - rate * (last.moment - idle.moment)
    cluster.note(change_seconds=took, change_kb=sent / 1000)
    print(f"  a new configuration: at all nodes after {took:.1f} s; a node needs", end=" ")
    print(f"{1000 * seconds:.0f} ms and sends {sent / 1000:.0f} kB more")


def cause_faults(workspace: Workspace, cluster: ZonedCluster) -> None:
    lost = [host for host in cluster.nodes if zone(host) == LOST_ZONE]
    with under_load(workspace, cluster.size, "all is well"):
        workspace.pause(10)
    with under_load(workspace, cluster.size, "a zone is lost and healed"):
        # These are in journals only when the zone goes.
        for number in range(VALUES):
            PROXY.ask("PUT", f"/values/kept/{number}", str(number))
        cluster.network.backbone.cut_zone = LOST_ZONE
        for host in lost:
            cluster.nodes[host].kill()
            shutil.rmtree(workspace.folder / f"n{host}")
        took = until("the loss", lambda: len(status()["health"]["silent"]) == len(lost))
        cluster.note(notice_seconds=took)
        print(f"  {len(lost)} nodes lost: the proxy names all after {took:.1f} s")
        workspace.pause(15)
        cluster.network.backbone.cut_zone = None
        for host in lost:
            cluster.start_node(host)
        print(f"  started with empty disks: healthy after {cluster.until_whole('recovery'):.1f} s")
    with under_load(workspace, cluster.size, "nodes join"):
        for host in range(cluster.size + 1, cluster.network.hosts + 1):
            cluster.start_node(host)
        print(f"  grown to {len(cluster.nodes)}: healthy after {cluster.until_whole('growth'):.1f} s")
    for number in range(VALUES):
        expect(PROXY.get(f"/values/kept/{number}"), str(number), "an acknowledged write")


def measure_size(workspace: Workspace, size: int, is_idle: bool) -> None:
    cluster = ZonedCluster(workspace, size)
    try:
        print(f"{size} nodes: healthy after {cluster.until_whole('start'):.1f} s")
        for number in range(VALUES):
            PROXY.ask("PUT", f"/values/first/{number}", "value")
        measure_idle(workspace, cluster)
        if not is_idle:
            cause_faults(workspace, cluster)
    except (Failure, OSError):
        for process in (*cluster.others, cluster.nodes[1], cluster.nodes[2]):
            print(process.name, process.said()[-2000:], file=sys.stderr)
        raise


def measure(workspace: Workspace, options: Options) -> None:
    if min(options.nodes) < len(ZONES):
        raise BadOption(f"--nodes must be at least {len(ZONES)}, one for each zone")
    if network.is_in_new_namespace():
        measure_size(workspace, options.nodes[0], options.idle)
        return
    file = workspace.folder / "figures.json"
    flags = ["--figures", str(file)] + ["--idle"] * options.idle + ["--hurry"] * workspace.hurries
    for size in options.nodes:
        network.in_new_namespace(
            workspace, ENTRY, "zones", "--nodes", size, *flags, *workspace.programs.options()
        )
        workspace.figures.subjects.update(json.loads(file.read_text())["subjects"])
