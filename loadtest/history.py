#!/usr/bin/env python3
"""Measures what the history of segments costs, and how long restores, branches and migrations take.

    loadtest/history.py [commits] [reads] [copies] [migration]        default: all

It runs clusters of three nodes in a temporary folder, and asks them through their proxies. TAKO=PROGRAM names the
program (default: target/release/tako). Needs wrk.
"""

import json
import re
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from segments import FILL, TAKO, Cluster

ROUNDS, SECONDS = 3, 4
ROWS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {}) "
LUA = """
function init(args) prefix, count = args[1], tonumber(args[2]) end
function request()
  local row = ("INSERT INTO t VALUES ('%08x', '%s')"):format(math.random(0, 0xffffffff), ("x"):rep(100))
  return wrk.format("POST", prefix .. math.random(0, count - 1), nil, row)
end
"""


def on_all(cluster: Cluster, prefix: str, count: int, script: dict[str, object]) -> None:
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda n: cluster.run(f"{prefix}{n}", script), range(count)))


def timed(work: Callable[[], object]) -> float:
    begun = time.monotonic()
    work()
    return time.monotonic() - begun


def ask(cluster: Cluster, method: str, path: str) -> None:
    request = urllib.request.Request(f"http://127.0.0.1:{cluster.proxy}/segments/{path}", method=method)
    urllib.request.urlopen(request, timeout=120).close()


def rate(cluster: Cluster, clients: int, prefix: str, count: int) -> float:
    """Commits a second."""
    script = cluster.folder / "commit.lua"
    script.write_text(LUA)
    command = ["wrk", "-t1", f"-c{clients}", f"-d{SECONDS}s", "-s", str(script)]
    command += [f"http://127.0.0.1:{cluster.proxy}", "--", f"/sql/{prefix}", str(count)]
    said = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    assert "Non-2xx" not in said, said
    return float(re.findall(r"Requests/sec: +([\d.]+)", said)[0])


def commits(folder: Path) -> None:
    for window in ("1d", "off"):
        (folder / window).mkdir()
    both = [Cluster(folder / window, segment_history=window) for window in ("1d", "off")]
    with both[0], both[1]:
        for clients, count in [(1, 1), (64, 1), (64, 64), (64, 1500)]:
            prefix = f"{clients}-{count}-"
            for cluster in both:
                on_all(cluster, prefix, count, {"sql": "CREATE TABLE t (key UNIQUE ON CONFLICT REPLACE, value)"})
            rounds = [[rate(cluster, clients, prefix, count) for cluster in both] for _ in range(ROUNDS)]
            kept, off = (statistics.median(rates) for rates in zip(*rounds))
            print(f"{clients} clients, {count} segments: {kept:.0f} with history, {off:.0f} without; {kept / off:.2f}")


def reads(folder: Path) -> None:
    """After a restart, so that no session and no cache in memory has the segments."""
    count, points, cluster = 60, 20, Cluster(folder)
    with cluster:
        on_all(cluster, "s", count, {"sql": "CREATE TABLE t AS " + ROWS.format(1000) + "SELECT randomblob(1000) FROM n"})
        times = []
        for _ in range(points):
            on_all(cluster, "s", count, {"sql": "INSERT INTO t VALUES (1)"})
            times.append(time.time_ns() // 1000)
            time.sleep(1)

    def read(path: str, rows: int) -> None:
        assert cluster.run(path, {"sql": "SELECT count(*) FROM t"})["rows"] == [[rows]]

    with cluster:
        now, past = list[float](), list[float]()
        for n in range(0, count, 2):
            now.append(timed(partial(read, f"s{n}", 1000 + points)))
            past.append(timed(partial(read, f"s{n + 1}?at={times[4]}", 1005)))
        cold, then = statistics.median(now), statistics.median(past)
        print(f"first read of 1 MB: {1000 * cold:.1f} ms now, {1000 * then:.1f} ms in the past; {then / cold:.2f}")


def copies(folder: Path) -> None:
    cluster = Cluster(folder)
    with cluster:
        for name, value in [("text", "hex(randomblob(100)) || printf('%.800c', 'x')"), ("random", "randomblob(1000)")]:
            cluster.run(name, {"sql": "CREATE TABLE t AS " + ROWS.format(48_800) + f"SELECT {value} FROM n"})
            ask(cluster, "POST", f"{name}?mark=full")
            branches, restores = list[float](), list[float]()
            for n in range(5):
                cluster.run(name, {"sql": "DELETE FROM t WHERE rowid < 100"})
                time.sleep(2)
                restores.append(timed(partial(ask, cluster, "POST", f"{name}?restore&at=full")))
                time.sleep(2)
                branches.append(timed(partial(ask, cluster, "PUT", f"{name}-{n}?from={name}")))
                assert cluster.run(f"{name}-{n}", {"sql": "SELECT count(*) FROM t"})["rows"] == [[48_800]]
            restore, branch = statistics.median(restores), statistics.median(branches)
            print(f"50 MB of {name} rows: restore {restore:.2f} s, branch {branch:.2f} s")


def migration(folder: Path) -> None:
    count, cluster, scripts = 5000, Cluster(folder), folder / "scripts"
    scripts.mkdir()
    (scripts / "1_seen.sql").write_text("ALTER TABLE pages ADD seen TEXT; CREATE INDEX statuses ON pages (status);")
    with cluster:
        on_all(cluster, "crawl-", count, {"sql": FILL, "params": [1]})
        command = [TAKO, "schema", "apply", "--prefix", "crawl-", "--url", f"127.0.0.1:{cluster.proxy}"]
        begun = time.monotonic()
        done = subprocess.run([*command, "--output", "json", str(scripts)], check=True, capture_output=True)
        assert json.loads(done.stdout)["migrated"] == count
        print(f"{count} segments migrated: {time.monotonic() - begun:.1f} s")


if __name__ == "__main__":
    PARTS = {part.__name__: part for part in (commits, reads, copies, migration)}
    for chosen in sys.argv[1:] or PARTS:
        with tempfile.TemporaryDirectory() as temporary:
            PARTS[chosen](Path(temporary))
