"""Very many small databases over MinIO: reads, a query on all, and all upkeep, within the memory.

Each database has one row with its number. Every answer is verified.
"""

import contextlib
import json
import random
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Annotated

from harness.errors import expect
from harness.figures import percentile
from harness.over_minio import ClusterOverMinio
from harness.web import exchange
from harness.workspace import Workspace

TINY = ["--databases 40 --few 10"]
CLIENTS = 32


@dataclass(frozen=True)
class Options:
    databases: Annotated[int, "number of databases"] = 1_500_000
    few: Annotated[int, "the number at which reads are measured first, and the number of reads"] = 5000
    memory_mib: Annotated[int, "memory of each node and of the proxy"] = 1024


def create(cluster: ClusterOverMinio, numbers: range) -> None:
    def client(first: int) -> None:
        with contextlib.closing(cluster.proxy.connect()) as connection:
            for number in numbers[first::CLIENTS]:
                exchange(connection, "POST", f"/sql/c/{number}", f"CREATE TABLE t AS SELECT {number} AS n")

    with cluster.phase(f"{len(numbers)} databases created"), ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(client, range(CLIENTS)))


def read(cluster: ClusterOverMinio, count: int, requests: int) -> float:
    """Returns the 99th percentile of one client's reads, in milliseconds."""
    cluster.workspace.pause(15)
    ms = list[float]()
    with cluster.phase("reads"), contextlib.closing(cluster.proxy.connect()) as connection:
        for number in random.Random(count).choices(range(count), k=requests):
            begun = time.monotonic()
            answer = exchange(connection, "POST", f"/sql/c/{number}", "SELECT n FROM t")
            ms.append(1000 * (time.monotonic() - begun))
            expect(json.loads(answer)["rows"], [[number]], "the row")
    print(f"  among {count}: median {percentile(ms, 50):.2f} ms, p99 {percentile(ms, 99):.2f} ms")
    return percentile(ms, 99)


def query_all(cluster: ClusterOverMinio, count: int, column: str) -> None:
    with cluster.phase("a query on all"):
        reduce = "SELECT count(*), sum(n) FROM results"
        rows = cluster.sql("?prefix=c/", f"SELECT {column} AS n FROM t", reduce=reduce)
    expect(rows, [[count, sum(range(count))]], "the sums")


def list_all(cluster: ClusterOverMinio) -> int:
    listed, cursor = 0, ""
    while True:
        page = json.loads(cluster.proxy.get(f"/segments/?prefix=c/&limit=1000{cursor}"))
        listed += len(page["segments"])
        if not page.get("cursor"):
            return listed
        cursor = f"&cursor={page['cursor']}"


def measure(workspace: Workspace, options: Options) -> None:
    cluster, count = ClusterOverMinio(workspace, {}, options.memory_mib), options.databases
    create(cluster, range(options.few))
    among_few = read(cluster, options.few, options.few)
    create(cluster, range(options.few, count))
    print(f"  p99 over that among {options.few}: {read(cluster, count, options.few) / among_few:.2f}")
    query_all(cluster, count, "n")
    with cluster.phase("a listing"):
        expect(list_all(cluster), count, "the listed databases")
    with cluster.phase("a backup"):
        cluster.run("ctl", "backup", "create", "all")
    with cluster.phase("a scrub"):
        cluster.run("ctl", "scrub")
    with cluster.phase("a node replaced by an empty one"):
        cluster.processes["n3"].kill()
        shutil.rmtree(cluster.var("n3"))
        cluster.start("n3")
        cluster.processes["n3"].wait_until("it serves", cluster.nodes["n3"].serves, 900)
    scripts = workspace.temporary_folder()
    (scripts / "1_twin.sql").write_text("ALTER TABLE t ADD twin AS (n);")
    with cluster.phase("schema apply"):
        cluster.run("schema", "apply", "--prefix", "c/", "--parallel", 64, scripts)
    with cluster.phase("expiry of all history"):
        cluster.run("ctl", "deactivate")
    query_all(cluster, count, "twin")
