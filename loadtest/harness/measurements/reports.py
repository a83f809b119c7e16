"""Sums, groups, joins and sorts on one segment, against SQLite on a file.

The default cluster gets a copy of the file. Both answer each query in turn, after one run that fills their
caches, and their rows must be equal. Tako's time includes HTTP and the proxy.
"""

import contextlib
import sqlite3
import statistics
import time
from dataclasses import dataclass
from typing import Annotated

from harness.cluster import Cluster
from harness.errors import Failure
from harness.figures import ratios, spread
from harness.samples import counting_to
from harness.workspace import Workspace

TINY = ["--rows 500 --rounds 1"]
REPORTS = {
    "sum": "SELECT count(*), sum(cents) FROM orders",
    "group": "SELECT product, count(*), sum(cents) FROM orders GROUP BY product",
    "join": "SELECT country, sum(cents) FROM orders JOIN customers ON customers.id = customer"
    " GROUP BY country",
    "sort": "SELECT id, note FROM orders ORDER BY note LIMIT 100 OFFSET 50000",
}


@dataclass(frozen=True)
class Options:
    rows: Annotated[int, "number of orders"] = 300_000
    rounds: Annotated[int, "number of rounds"] = 9


def shop(rows: int) -> str:
    return f"""
        CREATE TABLE customers (id INTEGER PRIMARY KEY, name TEXT, country TEXT);
        CREATE TABLE orders
            (id INTEGER PRIMARY KEY, customer INTEGER, product INTEGER, cents INTEGER, note TEXT);
        {counting_to(10_000)} INSERT INTO customers SELECT i, 'customer ' || i, 'country ' || (i % 40) FROM n;
        {counting_to(rows)} INSERT INTO orders
        SELECT i, 1 + i * 7919 % 10000, i * 31 % 100, i * 104729 % 99991, hex(randomblob(20)) FROM n;
    """


def measure(workspace: Workspace, options: Options) -> None:
    path = workspace.folder / "shop.sqlite"
    file = workspace.enter_context(contextlib.closing(sqlite3.connect(path)))
    file.executescript(shop(options.rows))
    cluster = Cluster(workspace)
    cluster.proxy.ask("PUT", "/segments/shop", path.read_bytes())
    print(f"{options.rows} rows, SQLite {sqlite3.sqlite_version}; medians of {options.rounds} rounds")
    workspace.figures.versions["SQLite"] = sqlite3.sqlite_version
    for report, sql in REPORTS.items():
        own, peer = list[float](), list[float]()
        for _ in range(1 + options.rounds):
            begun = time.monotonic()
            answer = cluster.sql("shop", sql)
            between = time.monotonic()
            rows = [list(row) for row in file.execute(sql)]
            peer.append(1000 * (time.monotonic() - between))
            own.append(1000 * (between - begun))
            if answer["rows"] != rows:
                raise Failure(f"Tako and SQLite return different rows for: {sql}")
        del own[0], peer[0]
        workspace.figures.note(report, ms=own, sqlite_ms=peer, ratio=ratios(own, peer))
        times = f"Tako {statistics.median(own):6.1f} ms, SQLite {statistics.median(peer):6.1f} ms"
        print(f"{report:6} {times}: {spread(ratios(own, peer))}")
