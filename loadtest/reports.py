#!/usr/bin/env python3
"""Compares the time of reports on one segment with SQLite on a file.

    loadtest/reports.py [ROWS]        default: 300000

It runs a cluster of three nodes in a temporary folder, and uploads the file. Both answer each query in turn,
after one run that fills their caches. Tako's time includes HTTP and the proxy. TAKO=PROGRAM names the program
(default: target/release/tako).
"""

import sqlite3
import statistics
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

from segments import Cluster

ROUNDS = 9
FILL = """
CREATE TABLE customers (id INTEGER PRIMARY KEY, name TEXT, country TEXT);
CREATE TABLE orders (id INTEGER PRIMARY KEY, customer INTEGER, product INTEGER, cents INTEGER, note TEXT);
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 10000)
INSERT INTO customers SELECT i, 'customer ' || i, 'country ' || (i % 40) FROM n;
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})
INSERT INTO orders SELECT i, 1 + i * 7919 % 10000, i * 31 % 100, i * 104729 % 99991, hex(randomblob(20)) FROM n;
"""
REPORTS = {
    "sum": "SELECT count(*), sum(cents) FROM orders",
    "group": "SELECT product, count(*), sum(cents) FROM orders GROUP BY product",
    "join": "SELECT country, sum(cents) FROM orders JOIN customers ON customers.id = customer GROUP BY country",
    "sort": "SELECT id, note FROM orders ORDER BY note LIMIT 100 OFFSET 50000",
}


def compare(cluster: Cluster, file: sqlite3.Connection, sql: str) -> tuple[float, float]:
    """Returns the seconds of Tako and of SQLite. Exits if their rows differ."""
    begun = time.monotonic()
    answer = cluster.run("shop", {"sql": sql})
    between = time.monotonic()
    rows = [list(row) for row in file.execute(sql)]
    ended = time.monotonic()
    if answer["rows"] != rows:
        sys.exit(f"reports: Tako and SQLite return different rows for: {sql}")
    return between - begun, ended - between


def main() -> None:
    rows = int(sys.argv[1]) if sys.argv[1:] else 300_000
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        file = sqlite3.connect(folder / "shop.sqlite")
        file.executescript(FILL.format(rows=rows))
        cluster = Cluster(folder)
        with cluster:
            url = f"http://127.0.0.1:{cluster.proxy}/segments/shop"
            upload = urllib.request.Request(url, (folder / "shop.sqlite").read_bytes(), method="PUT")
            urllib.request.urlopen(upload, timeout=600).close()
            print(f"{rows} rows, SQLite {sqlite3.sqlite_version}; medians of {ROUNDS} rounds")
            for report, sql in REPORTS.items():
                times = [compare(cluster, file, sql) for _ in range(1 + ROUNDS)][1:]
                own, peer = (1000 * statistics.median(one) for one in zip(*times))
                ratios = [one / other for one, other in times]
                print(
                    f"{report:6} Tako {own:6.1f} ms, SQLite {peer:6.1f} ms:"
                    f" {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
                )


if __name__ == "__main__":
    main()
