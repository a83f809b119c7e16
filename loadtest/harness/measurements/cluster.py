"""The default cluster against three etcd nodes; one hot counter against 32.

Both clusters sync three copies before they answer, and their reads are linearizable. They get the same load
in turn. Clients connect to all three nodes of a cluster, those of etcd by gRPC. Needs etcd.
"""

from dataclasses import dataclass
from typing import Annotated, Literal, get_args

from harness import peers, system
from harness.cluster import Cluster
from harness.load import Compare, server
from harness.programs import output_of, require
from harness.workspace import Workspace

Load = Literal["get", "page", "put", "swap", "counters"]
TINY = ["--keys 200 --rounds 1 --seconds 0.1"]


@dataclass(frozen=True)
class Options:
    loads: Annotated[tuple[Load, ...], "only these loads"] = get_args(Load)
    keys: Annotated[int, "number of keys"] = 10_000
    rounds: Annotated[int, "number of rounds"] = 3
    seconds: Annotated[float, "time for each server in each round"] = 4


def measure(workspace: Workspace, options: Options) -> None:
    require("etcd")
    compare = Compare(workspace, options.rounds, options.seconds)
    cluster = Cluster(workspace)
    servers = [
        server("Tako", "http", *cluster.http),
        server("etcd", "etcd", *peers.etcd(workspace, 3)),
        server("Tako, through the proxy", "http", cluster.proxy),
    ]
    version = output_of("etcd", "--version").stdout.splitlines()[0]
    print(f"== {system.processors()} processors; {version}; 1 KiB values, {options.keys} keys, 64 clients")
    compare.run("set-all", servers[:2], "--keys", options.keys)
    cluster.request_steps()
    data = ["--filled", "--all-keys", "--keys", options.keys]
    if "get" in options.loads:
        compare.print_table("get", "get", servers, *data)
    if "page" in options.loads:
        compare.print_table("a page of 50 keys", "scan", servers, *data)
    if "put" in options.loads:
        compare.print_table("put", "set", servers, *data)
    if "swap" in options.loads:
        compare.print_table("compare-and-set, each client on a key of its own", "swap", servers, "--filled")
    if "counters" in options.loads:
        servers = [server("Tako", "memcached", cluster.memcached)]
        for counters in (1, 32):
            title = f"incr by 32 clients through the proxy, counters: {counters}"
            compare.print_table(title, "incr", servers, "--connections", 32, "--keys", counters)
