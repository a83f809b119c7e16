"""A hot set in data of five times `cache.disk`, against data that fit.

Two default clusters are read in turn. The hot set is every tenth key, and exceeds the record cache. The
store is MinIO, with 30 ms added to each request. Prints the time of the first pass over the hot set, the
warm rates, and the store's requests meanwhile.
"""

import sys
from dataclasses import dataclass
from functools import partial
from typing import Annotated

from harness import delay, peers, system
from harness.cluster import Cluster
from harness.figures import timed
from harness.load import Compare, server
from harness.web import metric_sum
from harness.workspace import Workspace, free_address, wait

TINY = ["--data-mib 5 --rounds 1 --seconds 0.1"]
DELAY_MS = 30
STORE_REQUESTS = "tako_store_requests_total"
# An idle node sends up to so many in 15 s, for example to check that the store has lost nothing.
IDLE_REQUESTS_MAX = 5
COUNTERS = {
    "store requests": STORE_REQUESTS,
    "hits of the hybrid cache": "tako_hybrid_cache_hits_total",
    "copies dropped": "tako_table_copies_dropped_total",
}


@dataclass(frozen=True)
class Options:
    data_mib: Annotated[int, "size of all values"] = 1000
    value_bytes: Annotated[int, "size of a value"] = 16384
    rounds: Annotated[int, "number of rounds"] = 3
    seconds: Annotated[float, "time for each cluster in each round"] = 4


def start_distant_store(workspace: Workspace) -> dict[str, str]:
    """Returns the variables that lead to it."""
    minio, relay = peers.Minio(workspace, [workspace.folder / "drive"]), free_address()
    command = [sys.executable, delay.__file__, relay.port, minio.address.port, DELAY_MS]
    workspace.start("delay", *command).wait_for_answer(relay, "/minio/health/ready")
    return minio.variables(through=relay)


def wait_for_compactions(workspace: Workspace, cluster: Cluster) -> None:
    """After them, the tables stay."""

    def is_quiet() -> bool:
        before = metric_sum(cluster.http, STORE_REQUESTS)
        workspace.pause(15)
        return metric_sum(cluster.http, STORE_REQUESTS) - before <= IDLE_REQUESTS_MAX * len(cluster.http)

    wait("the end of compactions", is_quiet, seconds_max=3600)


def measure(workspace: Workspace, options: Options) -> None:
    compare, mib = Compare(workspace, options.rounds, options.seconds), options.data_mib
    warming = Compare(workspace, 1, workspace.pause_seconds(10))
    variables = start_distant_store(workspace)
    data = ["--keys", mib * system.MIB // options.value_bytes, "--value-bytes", options.value_bytes]
    clusters: dict[str, Cluster] = {}
    for name, disk in {"beyond": mib // 5, "fits": mib * 3}.items():
        # Each node's record cache holds a twentieth of the hot set, unless that is below its smallest size.
        cache = {"disk": f"{disk}MiB", "records": f"{max(1024, mib * 1024 // 200)}KiB", "memory": "4MiB"}
        cluster = Cluster(
            workspace, {"cache": cache}, "--store", f"s3://tako/{name}", name=name, variables=variables
        )
        compare.run("set-all", [server(name, "http", cluster.proxy)], *data)
        clusters[f"disk of {disk} MiB"] = cluster
    for cluster in clusters.values():
        cluster.request_steps()
    for cluster in clusters.values():
        wait_for_compactions(workspace, cluster)

    print(
        f"== {system.processors()} processors; {mib} MiB in values of {options.value_bytes} bytes, 64 clients"
    )
    servers = [server(name, "http", cluster.proxy) for name, cluster in clusters.items()]
    for name, one in zip(clusters, servers, strict=True):
        seconds = timed(partial(compare.run, "get-all", [one], *data, "--every", 10))
        print(f"{name}: the first pass took {seconds:.0f} s")
    hot = ["--all-keys", "--filled", *data, "--every", 10]
    # Any replica may be asked for a key, so each of them has to become warm.
    warming.run("get", servers, *hot)
    name, beyond = next(iter(clusters.items()))
    before = {what: metric_sum(beyond.http, metric) for what, metric in COUNTERS.items()}
    compare.print_table("warm reads", "get", servers, *hot)
    added = {what: metric_sum(beyond.http, metric) - before[what] for what, metric in COUNTERS.items()}
    workspace.figures.note("beyond", store_requests=added["store requests"])
    counts = (f"{count} {what}" for what, count in added.items())
    print(f"\n{name}: {', '.join(counts)}")
