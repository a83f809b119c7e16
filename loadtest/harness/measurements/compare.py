"""One node against memcached, redis and etcd.

Each gets the same load in turn, in its own protocol. A minimal server shows what the machine allows, and a
minimal relay what a proxy must cost. Peers that are not installed are skipped.
"""

from dataclasses import dataclass
from typing import Annotated, Literal, get_args

from harness import peers, system
from harness.cluster import SingleNode
from harness.load import Compare, server
from harness.programs import is_installed
from harness.workspace import Workspace, free_address

Load = Literal["set", "get", "pipeline", "proxy", "synced"]
TINY = ["--keys 100 --rounds 1 --seconds 0.1"]


@dataclass(frozen=True)
class Options:
    loads: Annotated[tuple[Load, ...], "only these loads"] = get_args(Load)
    keys: Annotated[int, "number of keys"] = 10_000
    rounds: Annotated[int, "number of rounds"] = 3
    seconds: Annotated[float, "time for each server in each round"] = 4
    no_minimal: Annotated[bool, "leave out the minimal server, which saves its build"] = False


def both_protocols(node: SingleNode) -> list[str]:
    return [server("Tako", "memcached", node.memcached), server("Tako, HTTP", "http", node.http)]


def minimal(workspace: Workspace, options: Options, *flags: str) -> list[str]:
    if options.no_minimal:
        return []
    return [server("minimal server", "memcached", peers.least(workspace, *flags).address)]


def etcd(workspace: Workspace) -> list[str]:
    return [server("etcd", "etcd", *peers.etcd(workspace, 1))] if is_installed("etcd") else []


def through_proxy(workspace: Workspace, node: SingleNode) -> list[str]:
    proxy, relay = free_address(), free_address()
    options = ["--config", node.file, "--var", workspace.folder / "proxy", "--port", proxy.port]
    workspace.start("proxy", workspace.programs.tako(), "proxy", *options).wait_for_answer(proxy, "/readyz")
    workspace.start("relay", workspace.programs.example("relay"), relay, node.http).wait_for_port(relay)
    return [
        server("proxy", "http", proxy),
        server("node", "http", node.http),
        server("minimal relay", "http", relay),
    ]


def measure(workspace: Workspace, options: Options) -> None:
    compare, keys = Compare(workspace, options.rounds, options.seconds), ["--keys", options.keys]
    print(f"== {system.processors()} processors; 1 KiB values, {options.keys} keys, 64 connections")
    with workspace.inner() as unsynced:
        node = SingleNode(unsynced, {"durability": "os"})
        servers = both_protocols(node)
        if is_installed("memcached"):
            servers.append(server("memcached", "memcached", peers.memcached(unsynced).address))
        if is_installed("redis-server"):
            servers.append(server("redis", "redis", peers.redis(unsynced).address))
        if "set" in options.loads:
            title = "set, without sync to the disk (Tako: `durability: os`)"
            compare.print_table(title, "set", [*servers, *minimal(unsynced, options)], *keys)
        servers += [*minimal(unsynced, options, "--keep"), *etcd(unsynced)]
        if "get" in options.loads:
            compare.print_table("get", "get", servers, *keys)
        if "pipeline" in options.loads:
            compare.print_table("get, 16 in a pipeline", "get", servers, *keys, "--depth", 16)
        if "proxy" in options.loads:
            servers = through_proxy(unsynced, node)
            for what in ("get", "set"):
                compare.print_table(f"{what} over HTTP, through a proxy", what, servers, *keys)
    if "synced" in options.loads:
        servers = both_protocols(SingleNode(workspace, {"durability": "fsync"}))
        if is_installed("redis-server"):
            servers.append(
                server("redis, appendfsync always", "redis", peers.redis(workspace, syncs=True).address)
            )
        servers += [*minimal(workspace, options, "--sync"), *etcd(workspace)]
        compare.print_table("set, synced to the disk before the answer", "set", servers, *keys)
