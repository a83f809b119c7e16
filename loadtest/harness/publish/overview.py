"""Draws the comparisons with other systems in one chart, as far as their sections are measured."""

from collections.abc import Iterator, Mapping

from harness.figures import Figures
from harness.publish import charts, of_sql, of_values
from harness.publish.markdown import Chart


def speeds(measured: Mapping[str, Figures]) -> Iterator[tuple[str, float]]:
    if it := measured.get("cluster"):
        for load, name in of_values.REQUESTS.items():
            yield f"etcd, three nodes: {name}", it.median(f"{load}: etcd", "ratio")
    if it := measured.get("one-node"):
        yield "memcached, one node: get", it.median("get: memcached", "ratio")
        yield "redis, one node: get", it.median("get: redis", "ratio")
        yield (
            "redis, one node: synced set",
            it.median(f"{of_values.SYNCED}: redis, appendfsync always", "ratio"),
        )
    if it := measured.get("commits"):
        yield "dqlite: commits of 1 client", it.ratio("Tako, 1 client", "dqlite, 1 client")
        for who in ("1 client", "64 clients"):
            yield f"SQLite on a file: commits of {who}", it.ratio(f"Tako, {who}", f"SQLite, one disk, {who}")
    if it := measured.get("reports"):
        for report in it.subjects:
            yield f"SQLite on a file: {report}", 1 / it.median(report, "ratio")
    if it := measured.get("transactions"):
        yield "PostgreSQL: transfers in four requests", of_sql.transfers_over_postgresql(it)
    if it := measured.get("vectors"):
        yield "NumPy: vector search", it.ratio("NumPy", "Tako", "ms")


def draw(measured: Mapping[str, Figures]) -> list[Chart]:
    """Gets the figures of each section's first command."""
    ratios = dict(speeds(measured))
    title = "Tako's speed as a multiple of another system's (logarithmic scale)"
    return [charts.bars(title, ratios, are_ratios=True)] if ratios else []
