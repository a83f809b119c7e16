"""Very many small databases over MinIO: reads, a query on all, and all upkeep, within the memory.

Each database has one row with its number. Every answer is verified.
"""

import asyncio
import contextlib
import json
import random
import re
import time
from dataclasses import dataclass
from functools import partial
from typing import Annotated

from harness.cluster import configure
from harness.errors import expect
from harness.figures import percentile
from harness.over_minio import ClusterOverMinio
from harness.web import Address, Refused, exchange
from harness.workspace import Workspace, wait

TINY = ["--databases 40 --few 10"]
CLIENTS = 256
# These databases get the new schema first, and so a history that can expire: 111,111 of 1.5 million.
FIRST_PREFIX = "c/14"


@dataclass(frozen=True)
class Options:
    databases: Annotated[int, "number of databases"] = 1_500_000
    few: Annotated[int, "the number at which reads are measured first, and the number of reads"] = 5000
    memory_mib: Annotated[int, "memory of each node and of the proxy"] = 1024


def create(cluster: ClusterOverMinio, numbers: range) -> None:
    """http.client would take a tenth of the machine's time, so this writes its requests itself."""
    left = iter(numbers)

    async def client() -> None:
        reader, writer = await asyncio.open_connection(cluster.proxy.host, cluster.proxy.port)
        with contextlib.closing(writer):
            for number in left:
                sql = f"CREATE TABLE t AS SELECT {number} AS n"
                start = f"POST /sql/c/{number} HTTP/1.1\r\nhost: {cluster.proxy}"
                writer.write(f"{start}\r\ncontent-length: {len(sql)}\r\n\r\n{sql}".encode())
                head = await reader.readuntil(b"\r\n\r\n")
                body = await reader.readexactly(int(re.findall(rb"content-length: (\d+)", head)[0]))
                expect(head[9:12], b"200", f"the status for database {number} ({body!r})")

    async def all_clients() -> None:
        await asyncio.gather(*(client() for _ in range(CLIENTS)))

    with cluster.phase(f"{len(numbers):,} databases created"):
        asyncio.run(all_clients())


def read(cluster: ClusterOverMinio, count: int, requests: int) -> float:
    """Returns the 99th percentile of one client's reads, in milliseconds."""
    cluster.workspace.pause(15)
    ms = list[float]()
    with (
        cluster.phase(f"{requests:,} reads among {count:,} databases"),
        contextlib.closing(cluster.proxy.connect()) as connection,
    ):
        for number in random.Random(count).choices(range(count), k=requests):
            begun = time.monotonic()
            answer = exchange(connection, "POST", f"/sql/c/{number}", "SELECT n FROM t")
            ms.append(1000 * (time.monotonic() - begun))
            expect(json.loads(answer)["rows"], [[number]], "the row")
    cluster.workspace.figures.note(f"among {count:,}", p50_ms=percentile(ms, 50), p99_ms=percentile(ms, 99))
    print(f"  among {count}: median {percentile(ms, 50):.2f} ms, p99 {percentile(ms, 99):.2f} ms")
    return percentile(ms, 99)


def query_all(cluster: ClusterOverMinio, count: int, column: str, name: str) -> None:
    with cluster.phase(name):
        reduce = "SELECT count(*), sum(n) FROM results"
        rows = cluster.sql("?prefix=c/&strict", f"SELECT {column} AS n FROM t", reduce=reduce)
    expect(rows, [[count, sum(range(count))]], "the sums")


def list_all(cluster: ClusterOverMinio) -> int:
    listed, cursor = 0, ""
    while True:
        page = json.loads(cluster.proxy.get(f"/segments/?prefix=c/&limit=1000{cursor}"))
        listed += len(page["segments"])
        if not page.get("cursor"):
            return listed
        cursor = f"&cursor={page['cursor']}"


def listings(cluster: ClusterOverMinio, count: int) -> None:
    with cluster.phase("a listing"):
        expect(list_all(cluster), count, "the listed databases")
    with cluster.phase("a listing of the deleted ones"):
        expect(json.loads(cluster.proxy.ask("GET", "/segments/?deleted"))["segments"], [], "the deleted ones")


def upkeep(cluster: ClusterOverMinio) -> None:
    cluster.replace("n3")
    with cluster.phase("a backup"):
        cluster.run("ctl", "backup", "create", "all")
    with cluster.phase("a scrub"):
        cluster.run("ctl", "scrub")


def migrate(cluster: ClusterOverMinio, prefix: str, count: int) -> None:
    scripts = cluster.workspace.temporary_folder()
    (scripts / "1_twin.sql").write_text("ALTER TABLE t ADD twin AS (n);")
    matching = sum(f"c/{it}".startswith(prefix) for it in range(count))
    with cluster.phase(f"`tako schema apply` on {matching:,} databases"):
        said = cluster.run("schema", "apply", "--prefix", prefix, "--parallel", CLIENTS, scripts)
    print(f"  {said.splitlines()[-1]}")


def expire(cluster: ClusterOverMinio, count: int) -> None:
    """Turns the history of databases off, so that all of it is expired."""
    settings = json.loads((cluster.workspace.folder / "cluster.yaml").read_text())
    configure(cluster.workspace, "cluster", settings | {"segment_history": "off"})
    for name in cluster.nodes:
        wait(f"the setting at {name}", partial(keeps_no_history, cluster.http[name]))
    with cluster.phase("expiry of all history"), contextlib.closing(cluster.proxy.connect()) as connection:
        expect(
            json.loads(exchange(connection, "POST", "/segments/?expire")), {"segments": count}, "the expiry"
        )


def keeps_no_history(node: Address) -> bool:
    try:
        node.get("/segments/c/0?history")
    except Refused as refusal:
        return "no history" in str(refusal)
    return False


def measure(workspace: Workspace, options: Options) -> None:
    cluster, count = ClusterOverMinio(workspace, {}, options.memory_mib), options.databases
    create(cluster, range(options.few))
    among_few = read(cluster, options.few, options.few)
    create(cluster, range(options.few, count))
    print(f"  p99 over that among {options.few}: {read(cluster, count, options.few) / among_few:.2f}")
    query_all(cluster, count, "n", "a query on all")
    listings(cluster, count)
    migrate(cluster, FIRST_PREFIX, count)
    upkeep(cluster)
    expire(cluster, count)
    migrate(cluster, "c/", count)
    query_all(cluster, count, "twin", "a query on all, with the new schema")
