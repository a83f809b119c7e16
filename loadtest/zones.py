#!/usr/bin/env python3
"""Runs clusters whose nodes each have a network namespace, in three zones with delay between them.

    loadtest/zones.py [NODES…] [--idle]        default: 6 60; a run takes about four minutes

For each size, it measures an idle node and a new configuration. Then, under verified load, it loses a zone with its
disks, heals it, and adds a tenth more nodes. `--idle` leaves that out. TAKO names the program.

It needs `ip`, `unshare` and `nsenter`, and touches no network but its own. Exits with 1 if an answer was wrong.
"""

import contextlib
import fcntl
import json
import os
import select
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

TAKO = os.environ.get("TAKO", str(Path(__file__).resolve().parent.parent / "target/release/tako"))
ZONES = "abc"
# One way between two zones.
DELAY = 0.001
IDLE_SECONDS = 30
# This script, the coordinator and the proxy are host 0, in the first zone.
HERE = "10.0.0.1"
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def zone(host: int) -> int:
    return host % len(ZONES)


def address(host: int) -> str:
    return f"10.0.{host // 200}.{host % 200 + 1}"


def mac(host: int) -> str:
    return f"02:00:00:{zone(host):02x}:{host >> 8:02x}:{host & 255:02x}"


def ip(commands: list[str], namespace: int | None = None) -> None:
    enter = ["nsenter", "-t", str(namespace), "-n"] if namespace else []
    subprocess.run([*enter, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def wait(what: str, holds: Callable[[], object], limit: float = 300) -> float:
    """Returns the seconds until it holds."""
    began = time.monotonic()
    while time.monotonic() < began + limit:
        with contextlib.suppress(OSError):
            if holds():
                return time.monotonic() - began
        time.sleep(0.2)
    sys.exit(f"waited too long for {what}")


def ask(path: str, value: bytes | None = None) -> bytes:
    request = urllib.request.Request(f"http://{HERE}:8080{path}", value, method="PUT" if value else "GET")
    with OPENER.open(request, timeout=15) as answer:
        return bytes(answer.read())


class Backbone(threading.Thread):
    """Carries frames between the zones' bridges, with delay. Not every kernel has netem."""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.cut: int | None = None
        self.taps = []
        for name in ZONES:
            self.taps.append(os.open("/dev/net/tun", os.O_RDWR))
            set_interface, tap_without_header = 0x400454CA, 0x1002
            fcntl.ioctl(self.taps[-1], set_interface, struct.pack("16sH", f"tap{name}".encode(), tap_without_header))
            ip([f"link add {name}-zone up type bridge", f"link set tap{name} master {name}-zone txqueuelen 10000 up"])

    def run(self) -> None:
        waiting: deque[tuple[float, int, bytes]] = deque()
        while True:
            pause = max(0, waiting[0][0] - time.monotonic()) if waiting else None
            for tap in select.select(self.taps, [], [], pause)[0]:
                frame, source = os.read(tap, 65536), self.taps.index(tap)
                if frame[:3] == b"\2\0\0" and frame[3] != source and self.cut not in (source, frame[3]):
                    waiting.append((time.monotonic() + DELAY, self.taps[frame[3]], frame))
            while waiting and waiting[0][0] <= time.monotonic():
                os.write(*waiting.popleft()[1:])


class Cluster:
    def __init__(self, size: int, folder: Path) -> None:
        self.size, self.folder, self.hosts = size, folder, size + max(1, size // 10)
        self.processes: list[subprocess.Popen[bytes]] = []
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        self.backbone = Backbone()
        self.backbone.start()
        self.namespaces = {host: self.make_host(host) for host in range(1, self.hosts + 1)}
        ip(["link set lo up", "link add eth0 type veth peer name host0", "link set host0 master a-zone up"])
        ip(self.interface(0))

    def interface(self, host: int) -> list[str]:
        """Neighbours are fixed, because all namespaces share one small table for learnt ones."""
        known = [f"neigh add {address(it)} lladdr {mac(it)} dev eth0" for it in range(self.hosts + 1) if it != host]
        return [f"link set eth0 address {mac(host)} up", f"addr add {address(host)}/16 dev eth0", *known]

    def make_host(self, host: int) -> int:
        self.processes.append(subprocess.Popen(["unshare", "-n", "sleep", "infinity"]))
        pid = self.processes[-1].pid
        while Path(f"/proc/{pid}/ns/net").readlink() == Path("/proc/self/ns/net").readlink():
            time.sleep(0.005)
        ip([f"link add host{host} master {ZONES[zone(host)]}-zone up type veth peer name eth0 netns {pid}"])
        ip(["link set lo up", *self.interface(host)], pid)
        return pid

    def start(self, host: int, name: str, *arguments: str) -> subprocess.Popen[bytes]:
        enter = ["nsenter", "-t", str(self.namespaces[host]), "-n"] if host else []
        with (self.folder / f"{name}.log").open("ab") as log:
            command = [*enter, TAKO, *arguments, "--insecure", "--var", str(self.folder / name)]
            self.processes.append(subprocess.Popen(command, stdout=log, stderr=log))
        return self.processes[-1]

    def start_node(self, host: int) -> None:
        place = ["--id", f"n{host}", "--coordinator", f"{HERE}:4710"]
        if self.size < host:
            place = ["--join", f"{address(1)}:4711", "--zone", ZONES[zone(host)]]
        self.nodes[host] = self.start(host, f"n{host}", "node", "--memory", "512MiB", *place)

    def configure(self, more: str = "") -> None:
        buckets = {
            f"b{host}": {
                f"n{host}": {"host": address(host), "http_port": 5711, "rpc_port": 4711, "zone": ZONES[zone(host)]}
            }
            for host in range(1, self.size + 1)
        }
        (self.folder / "draft").write_text(
            f"active_deployment: d\ncoordinators: {{c1: [{HERE}, 4710]}}\nstore: file://{self.folder}/store\n{more}"
            f"partitions: {max(32, 1 << (self.size - 1).bit_length())}\n"
            f"deployments: {json.dumps({'d': {'hash': {'buckets_per_key': 3}, 'buckets': buckets}})}\n"
        )
        (self.folder / "draft").replace(self.folder / "cluster.yaml")

    def status(self) -> dict[str, Any]:
        return dict(json.loads(ask("/cluster")))

    def is_whole(self) -> bool:
        status = self.status()
        serving = [node for node in status["nodes"] if node["live"] and node["state"] == "serving"]
        return len(serving) == len(self.nodes) and status["health"]["state"] == "whole" and not status["migration"]

    def used(self) -> tuple[float, float, float]:
        """The time, and the processor seconds and sent bytes of an average node."""
        seconds, sent = 0.0, 0
        for node in self.nodes.values():
            # The clock of that process's processor time; see clock_getcpuclockid(3).
            seconds += time.clock_gettime((~node.pid << 3) | 2)
            sent += int(Path(f"/proc/{node.pid}/net/dev").read_text().split("eth0:")[1].split()[8])
        return time.monotonic(), seconds / len(self.nodes), sent / len(self.nodes)

    def mean(self, of: Callable[[Path], float]) -> float:
        return sum(of(Path(f"/proc/{node.pid}")) for node in self.nodes.values()) / len(self.nodes)

    @contextlib.contextmanager
    def under_load(self, name: str) -> Iterator[None]:
        answers = self.folder / "result.json"
        load = ["--mode", "open", "--rate", "200/s", "--read-share", "0.5", "--keys", "500", "--duration", "20m"]
        command = [TAKO, "bench", "--url", f"http://{HERE}:8080", *load, "--result", str(answers)]
        self.processes.append(bench := subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        time.sleep(5)
        yield
        bench.send_signal(signal.SIGINT)
        if bench.wait() not in (0, 130):
            sys.exit(f"{name}: an answer was wrong: {answers.read_text()}")
        result = json.loads(answers.read_text())
        print(f"  load while {name}: {summary(result)}", flush=True)


def summary(result: dict[str, Any]) -> str:
    total, errors = result["target"]["total"], result["target"]["errors"]
    times = ", ".join(f"{name} {total['latency'][f'{name}_us'] / 1000:.0f} ms" for name in ("p50", "p99", "max"))
    return f"{total['requests']} answers, none wrong, errors {errors}; {times}"


def measure_idle(cluster: Cluster) -> None:
    # The first steps, and the calls of a start, are over by then.
    time.sleep(IDLE_SECONDS)
    before = cluster.used()
    time.sleep(IDLE_SECONDS)
    idle = cluster.used()
    core, rate = ((idle[at] - before[at]) / (idle[0] - before[0]) for at in (1, 2))
    connections = cluster.mean(lambda it: [row.split()[3] for row in (it / "net/tcp").open()].count("01"))
    memory = cluster.mean(lambda it: int((it / "status").read_text().split("RssAnon:")[1].split()[0]) / 1024)
    print(f"  an idle node: {100 * core:.2f} % of a core, {rate / 1000:.1f} kB/s sent,", end=" ")
    print(f"{connections:.0f} connections, {memory:.1f} MiB", flush=True)
    epoch = cluster.status()["epoch"]
    cluster.configure("request_deadline: 9s\n")
    took = wait("the configuration", lambda: all(epoch < it.get("epoch", 0) for it in cluster.status()["nodes"]))
    time.sleep(5)
    seconds, processor, sent = (after - first for after, first in zip(cluster.used(), idle, strict=True))
    print(f"  a new configuration: at all nodes after {took:.1f} s; a node needs", end=" ")
    print(f"{1000 * (processor - core * seconds):.0f} ms and sends {(sent - rate * seconds) / 1000:.0f} kB more")


def cause_faults(cluster: Cluster) -> None:
    lost = [host for host in cluster.nodes if zone(host) == 2]
    with cluster.under_load("all is well"):
        time.sleep(10)
    with cluster.under_load("a zone is lost and healed"):
        # These are in journals only when the zone goes.
        for number in range(200):
            ask(f"/values/kept/{number}", b"%d" % number)
        cluster.backbone.cut = 2
        for host in lost:
            cluster.nodes[host].kill()
            cluster.nodes[host].wait()
            shutil.rmtree(cluster.folder / f"n{host}")
        took = wait("the loss", lambda: len(cluster.status()["health"]["silent"]) == len(lost))
        print(f"  {len(lost)} nodes lost: the proxy names all after {took:.1f} s", flush=True)
        time.sleep(15)
        cluster.backbone.cut = None
        for host in lost:
            cluster.start_node(host)
        print(f"  started with empty disks: whole after {wait('the zone', cluster.is_whole):.1f} s", flush=True)
    with cluster.under_load("nodes join"):
        for host in range(cluster.size + 1, cluster.hosts + 1):
            cluster.start_node(host)
        print(f"  grown to {cluster.hosts}: whole after {wait('new nodes', cluster.is_whole):.1f} s", flush=True)
    if any(ask(f"/values/kept/{number}") != b"%d" % number for number in range(200)):
        sys.exit("an acknowledged write is wrong")


def run(size: int, is_idle: bool) -> None:
    with tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(size, Path(folder))
        try:
            cluster.configure()
            cluster.start(0, "c1", "coordinator", "--id", "c1", "--config", f"{folder}/cluster.yaml")
            cluster.start(0, "p1", "proxy", "--coordinator", f"{HERE}:4710", "--host", HERE)
            for host in range(1, size + 1):
                cluster.start_node(host)
            print(f"{size} nodes: whole after {wait('the start', cluster.is_whole):.1f} s", flush=True)
            for number in range(200):
                ask(f"/values/first/{number}", b"value")
            measure_idle(cluster)
            if not is_idle:
                cause_faults(cluster)
        except (OSError, SystemExit):
            for name in ("c1", "p1", "n1", "n2"):
                print(name, (cluster.folder / f"{name}.log").read_text()[-2000:], file=sys.stderr)
            raise
        finally:
            for process in cluster.processes:
                process.kill()
                process.wait()


def main() -> None:
    flags = [it for it in sys.argv[1:] if it == "--idle"]
    if sys.argv[1:2] == ["--inside"]:
        run(int(sys.argv[2]), bool(flags))
        return
    for size in [it for it in sys.argv[1:] if it not in flags] or ["6", "60"]:
        if subprocess.run(["unshare", "-rn", __file__, "--inside", size, *flags], check=False).returncode:
            sys.exit(1)


main()
