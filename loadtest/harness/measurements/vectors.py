"""The ten nearest of many random vectors, against NumPy on one thread and against libSQL's scan and index.

Each side answers the same queries in turn, and Tako's rows must equal those of libSQL's scan. Tako's time
includes HTTP and the proxy; the peers run in this process. libSQL's index is slow to fill, so it gets
fewer vectors. Needs `pip install numpy libsql`.
"""

import base64
import functools
import importlib.metadata
import os
import statistics
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Annotated, Any

from harness.cluster import Cluster
from harness.errors import Failure, Missing
from harness.figures import print_head, print_row, ratios, spread, timed
from harness.workspace import Workspace

TINY = ["--vectors 200 --indexed 20 --dimensions 8 --rounds 1"]
BATCH = 500
INDEX = "CREATE INDEX i ON t (libsql_vector_idx(v))"
SEARCH = "SELECT id FROM vector_top_k('i', ?, 10)"
SCAN = "SELECT id FROM t ORDER BY vector_distance_cos(v, ?), id LIMIT 10"
BYTES = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"

# Runs a statement with blobs as its parameters, and returns the first column.
Database = Callable[[str, Iterable[Any]], list[int]]


@dataclass(frozen=True)
class Options:
    vectors: Annotated[int, "number of vectors"] = 100_000
    indexed: Annotated[int, "number of vectors in libSQL's index"] = 2_000
    dimensions: Annotated[int, "numbers in a vector"] = 384
    rounds: Annotated[int, "number of queries"] = 15


def package(name: str) -> Any:
    try:
        return importlib.import_module(name)
    except ImportError as error:
        raise Missing(f"Python lacks {name}; run: pip install numpy libsql") from error


def in_tako(cluster: Cluster, name: str) -> Database:
    def run(sql: str, vectors: Iterable[Any]) -> list[int]:
        params = [{"base64": base64.b64encode(it).decode()} for it in vectors]
        return [row[0] for row in cluster.sql(name, sql, params=params).get("rows", [])]

    return run


def in_libsql(workspace: Workspace, name: str) -> Database:
    file = package("libsql").connect(str(workspace.folder / name), isolation_level=None)
    workspace.callback(file.close)

    def run(sql: str, vectors: Iterable[Any]) -> list[int]:
        return [row[0] for row in file.execute(sql, tuple(it.tobytes() for it in vectors)).fetchall() or []]

    return run


def load(workspace: Workspace, name: str, database: Database, vectors: Any, has_index: bool = True) -> None:
    database(f"CREATE TABLE t (id INTEGER PRIMARY KEY, v F32_BLOB({vectors.shape[1]}))", [])
    if has_index:
        database(INDEX, [])
    seconds = 0.0
    for start in range(0, len(vectors), BATCH):
        batch = vectors[start : start + BATCH]
        sql = "INSERT INTO t (v) VALUES " + ",".join(["(?)"] * len(batch))
        seconds += timed(functools.partial(database, sql, batch))
    rate, each = len(vectors) / seconds, database(BYTES, [])[0] // len(vectors)
    print_row(name, len(vectors), round(rate), each)
    workspace.figures.note(name, vectors=len(vectors), rate=rate, bytes=each)


def measure(workspace: Workspace, options: Options) -> None:
    os.environ["OPENBLAS_NUM_THREADS"] = "1"
    numpy = package("numpy")
    scanned, indexed = in_libsql(workspace, "scan.db"), in_libsql(workspace, "index.db")
    workspace.figures.versions.update({it: importlib.metadata.version(it) for it in ("NumPy", "libSQL")})
    chance = numpy.random.default_rng(1)
    vectors, queries = (
        chance.standard_normal((count, options.dimensions), dtype="float32")
        for count in (options.vectors, options.rounds)
    )
    vectors /= numpy.linalg.norm(vectors, axis=1, keepdims=True)
    cluster = Cluster(workspace)
    tako, small = in_tako(cluster, "all"), in_tako(cluster, "some")
    print_head("load", "vectors", "inserts per second", "bytes for each")
    load(workspace, "Tako, few vectors", small, vectors[: options.indexed])
    load(workspace, "Tako", tako, vectors)
    load(workspace, "libSQL without an index", scanned, vectors, has_index=False)
    load(workspace, "libSQL's index, few vectors", indexed, vectors[: options.indexed])

    times: dict[str, list[float]] = {}

    def note(name: str, work: Callable[..., object], *arguments: object) -> None:
        times.setdefault(name, []).append(1000 * timed(lambda: work(*arguments)))

    for at, query in enumerate(queries):
        tako(f"PRAGMA user_version = {at + 1}", [])
        note("Tako, first search after a write", tako, SEARCH, [-query])
        note("Tako", tako, SEARCH, [query])
        note("NumPy", lambda it: numpy.argpartition(vectors @ it, -10)[-10:], query)
        note("Tako, ORDER BY the distance", tako, SCAN, [query])
        note("libSQL, ORDER BY the distance", scanned, SCAN, [query])
        note("Tako, few vectors", small, SEARCH, [query])
        note("libSQL's index, few vectors", indexed, SEARCH, [query])
        if tako(SEARCH, [query]) != scanned(SCAN, [query]):
            raise Failure("Tako and libSQL's scan find different rows")
    print()
    print_head("search", "ms", "time over NumPy's")
    for name, own in times.items():
        workspace.figures.note(name, ms=own, ratio=ratios(own, times["NumPy"]))
        print_row(name, f"{statistics.median(own):.1f}", spread(ratios(own, times["NumPy"])))
