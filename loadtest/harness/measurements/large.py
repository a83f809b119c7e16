"""The life of one large database over MinIO, against a small one and against SQLite on a file.

One client loads it by statements, 5 MB at a time, with an index on random keys. It is then read, written,
downloaded, uploaded, branched, restored and vacuumed. Another client writes a value and a row of another
database all the time. No request is repeated, none may fail, and each process must keep its limit of memory.
"""

import contextlib
import json
import random
import shutil
import sqlite3
import statistics
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Annotated, Any

from harness import system
from harness.errors import expect
from harness.figures import percentile, ratios, spread, timed
from harness.over_minio import ClusterOverMinio
from harness.samples import counting_to
from harness.web import exchange
from harness.workspace import Workspace

TINY = ["--mib 20 --small-mib 1 --requests 5"]
BATCH_BYTES = 4_600_000
# A scan reads at most 1 GB, so that it ends within the time limit of a script on slow machines too.
SCANNED_MIB = 954
SCAN = "SELECT count(*), sum(n), sum(k % 1000) FROM t"
ROW = {"read": "SELECT v FROM t WHERE id = {}", "written": "UPDATE t SET n = n + 1 WHERE id = {}"}


@dataclass(frozen=True)
class Options:
    mib: Annotated[int, "size of the database"] = 4096
    small_mib: Annotated[int, "size of the small one"] = 95
    row_bytes: Annotated[int, "length of a row's text"] = 460
    random_bytes: Annotated[int, "its random bytes, as two digits each; the rest is blank"] = 230
    memory_mib: Annotated[int, "memory of each node and of the proxy"] = 1024
    requests: Annotated[int, "number of single rows that are read, and written"] = 2000
    no_copies: Annotated[bool, "leave out the upload, the branch, the restore and VACUUM"] = False


@contextlib.contextmanager
def beside_others(cluster: ClusterOverMinio, name: str) -> Iterator[None]:
    """A phase during which another client writes."""
    ended = threading.Event()

    def neighbour() -> list[float]:
        times = list[float]()
        while not times or not ended.wait(0.05):
            times.append(timed(partial(cluster.proxy.ask, "PUT", f"/values/{len(times)}", "value")))
            times.append(timed(partial(cluster.sql, "other", "INSERT INTO t VALUES (1)")))
        return times

    with cluster.phase(name), ThreadPoolExecutor(1) as pool:
        writing = pool.submit(neighbour)
        try:
            yield
        finally:
            ended.set()
    ms = [1000 * seconds for seconds in writing.result()]
    cluster.workspace.figures.note(name, p50_ms=percentile(ms, 50), p99_ms=percentile(ms, 99), max_ms=max(ms))
    print(f"  {len(ms)} other writes: {spread(ms, '.0f')} ms, p99 {percentile(ms, 99):.0f}")


def load(cluster: ClusterOverMinio, name: str, mib: int, options: Options) -> int:
    """Returns the number of rows."""
    cluster.sql(name, "CREATE TABLE t (id INTEGER PRIMARY KEY, k, n, v); CREATE INDEX k ON t (k)")
    batch, rows, pages = BATCH_BYTES // options.row_bytes, 0, 0
    text = f"format('%{options.row_bytes}s', hex(randomblob({options.random_bytes})))"
    fill = f"{counting_to(batch)} INSERT INTO t (k, n, v) SELECT random(), 0, {text} FROM n"
    while 4096 * pages < mib * system.MIB:
        [[pages]] = cluster.sql(name, f"{fill}; PRAGMA page_count")
        rows += batch
    return rows


def print_store(cluster: ClusterOverMinio, mib: int) -> None:
    cluster.workspace.pause(15)
    history = json.loads(cluster.proxy.get("/segments/large?history&limit=1")).get("bytes", 0)
    stored, logged = map(system.disk_mib, [cluster.store_folder, cluster.store_folder / "log"])
    cluster.workspace.figures.note(
        "store", factor=stored / mib, log_factor=logged / mib, history_mib=history / system.MIB
    )
    print(f"  store: {stored / mib:.1f} bytes for each byte, of which {logged / mib:.1f} in the log")
    print(f"  the database's history: {history / system.MIB:.0f} MiB")


def single_rows(cluster: ClusterOverMinio, rows: dict[str, int], requests: int) -> None:
    chance = random.Random(1)
    with contextlib.closing(cluster.proxy.connect()) as connection:
        for what, sql in ROW.items():
            times = {name: list[float]() for name in rows}
            for name in list(rows) * requests:
                script = sql.format(chance.randint(1, rows[name]))
                times[name].append(timed(partial(exchange, connection, "POST", f"/sql/{name}", script)))
            large, small = (1000 * statistics.median(times[name]) for name in ("large", "small"))
            cluster.workspace.figures.note(f"row {what}", large_ms=large, small_ms=small, ratio=large / small)
            print(f"a random row {what}: {large:.2f} ms, {large / small:.2f} of the time in the small one")


def download(cluster: ClusterOverMinio, name: str, path: Path) -> None:
    with contextlib.closing(cluster.proxy.connect()) as connection, path.open("wb") as file:
        connection.request("GET", f"/segments/{name}")
        answer = connection.getresponse()
        expect(answer.status, 200, "the download")
        shutil.copyfileobj(answer, file, system.MIB)


def upload(cluster: ClusterOverMinio, name: str, path: Path) -> None:
    with contextlib.closing(cluster.proxy.connect()) as connection, path.open("rb") as file:
        connection.blocksize = system.MIB
        connection.request("PUT", f"/segments/{name}", file, {"Content-Length": str(path.stat().st_size)})
        answer = connection.getresponse()
        expect(answer.status, 200, f"the upload ({answer.read()!r})")


def in_file(path: Path, sql: str) -> list[Any]:
    with contextlib.closing(sqlite3.connect(path)) as file:
        return [list(row) for row in file.execute(sql)]


def scans(cluster: ClusterOverMinio, name: str, path: Path, sql: str) -> None:
    rounds = range(4)
    first, *own = [timed(partial(cluster.sql, name, sql)) for _ in rounds]
    _, *peer = [timed(partial(in_file, path, sql)) for _ in rounds]
    expect(cluster.sql(name, sql), in_file(path, sql), "the sums")
    times = f"{first:.2f} s at first, then {statistics.median(own):.2f} s"
    cluster.workspace.figures.note(
        f"scan: {name}",
        mib=path.stat().st_size / system.MIB,
        first_seconds=first,
        seconds=own,
        ratio=ratios(own, peer),
    )
    cluster.workspace.figures.versions["SQLite"] = sqlite3.sqlite_version
    print(f"a scan in the {name} one: {times}; over SQLite's time {spread(ratios(own, peer))}")


def copies(cluster: ClusterOverMinio, path: Path) -> None:
    """Each copy is made of the one before, so the last check covers all."""
    sums, ask = in_file(path, SCAN), cluster.proxy.ask
    with beside_others(cluster, "upload"):
        upload(cluster, "uploaded", path)
    path.unlink()
    with beside_others(cluster, "branch"):
        ask("PUT", "/segments/branch?from=uploaded")
    ask("POST", "/segments/branch?mark=before")
    cluster.sql("branch", "DELETE FROM t WHERE id < 1000")
    with beside_others(cluster, "restore"):
        ask("POST", "/segments/branch?restore&at=before")
    with beside_others(cluster, "VACUUM"):
        cluster.sql("branch", "VACUUM")
    download(cluster, "branch", path)
    expect(in_file(path, "PRAGMA integrity_check"), [["ok"]], "the last copy")
    expect(in_file(path, SCAN), sums, "the sums of the last copy")


def measure(workspace: Workspace, options: Options) -> None:
    # All nodes and the store share one disk.
    cluster = ClusterOverMinio(workspace, {"cache": {"disk": "4GiB"}}, options.memory_mib)
    cluster.sql("other", "CREATE TABLE t (x)")
    with beside_others(cluster, f"load of {options.mib} MiB"):
        rows = {"large": load(cluster, "large", options.mib, options)}
    print_store(cluster, options.mib)
    rows["small"] = load(cluster, "small", options.small_mib, options)
    with cluster.phase("single rows"):
        single_rows(cluster, rows, options.requests)
    path = workspace.folder / "copy.sqlite"
    for name in ("small", "large"):
        with beside_others(cluster, f"download of the {name} one"):
            download(cluster, name, path)
        expect(in_file(path, "PRAGMA integrity_check"), [["ok"]], name)
        with cluster.phase("scans"):
            scans(cluster, name, path, f"{SCAN} WHERE id <= {rows['large'] * SCANNED_MIB // options.mib}")
        expect(in_file(path, SCAN)[0][:2], [rows[name], options.requests], "the rows and their changes")
    if not options.no_copies:
        copies(cluster, path)
