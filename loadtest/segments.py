#!/usr/bin/env python3
"""Measures one query over many segments, and what a lost node does to queries and commits.

    loadtest/segments.py [SEGMENTS]        default: 5000, each with 100 rows and two indexes

It runs a cluster of three nodes in a temporary folder, and verifies every answer. TAKO=PROGRAM names the
program (default: target/release/tako).
"""

import json
import os
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

TAKO = os.environ.get("TAKO", str(Path(__file__).parent.parent / "target/release/tako"))
FILL = """
CREATE TABLE pages (id INTEGER PRIMARY KEY, url TEXT, status INTEGER, bytes INTEGER, digest TEXT, type TEXT);
CREATE INDEX urls ON pages (url);
CREATE INDEX digests ON pages (digest);
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100)
INSERT INTO pages SELECT i, 'https://example.org/archive/' || hex(randomblob(8)), 200 + i % 4 * 100, ?,
    hex(randomblob(16)), 'text/html; charset=utf-8' FROM n
"""
QUERY = {
    "sql": "SELECT status, sum(bytes) AS bytes FROM pages GROUP BY status",
    "reduce": "SELECT status, sum(bytes) FROM results GROUP BY status",
}


class Cluster:
    """Three nodes and a proxy."""

    def __init__(self, folder: Path, **settings: str) -> None:
        held = [socket.create_server(("127.0.0.1", 0)) for _ in range(8)]
        self.proxy, coordinator, *ports = [one.getsockname()[1] for one in held]
        for one in held:
            one.close()
        nodes = {f"n{n + 1}": ["127.0.0.1", ports[2 * n], ports[2 * n + 1]] for n in range(3)}
        config = {
            "coordinators": {"c1": ["127.0.0.1", coordinator]},
            "active_deployment": "d",
            "deployments": {"d": {"hash": {"buckets_per_key": 1}, "buckets": {"b1": nodes}}},
            **settings,
        }
        self.folder = folder
        (folder / "cluster.yaml").write_text(json.dumps(config))

    def __enter__(self) -> None:
        files = [f"{self.folder}/cluster.yaml", "--var", f"{self.folder}/var"]
        command = [TAKO, "--log", "error", "cluster", *files, "--proxy", str(self.proxy)]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        if not any("is ready" in line for line in self.process.stdout or ()):
            sys.exit("segments: the cluster did not start")

    def __exit__(self, *_: object) -> None:
        self.process.terminate()
        self.process.communicate()

    def signal(self, node: str, number: int) -> None:
        os.kill(int((self.folder / f"var/run/{node}.pid").read_text()), number)

    def run(self, path: str, script: dict[str, Any], key: str = "") -> Any:
        """Runs a script. One with a key is repeated after a 503."""
        url = f"http://127.0.0.1:{self.proxy}/sql/{path}"
        request = urllib.request.Request(url, json.dumps(script).encode(), {"Idempotency-Key": key} if key else {})
        for _ in range(100):
            try:
                with urllib.request.urlopen(request, timeout=120) as answer:
                    return json.load(answer)
            except urllib.error.HTTPError as error:
                if error.code != 503 or not key:
                    raise RuntimeError(error.read().decode()) from None
        raise RuntimeError(f"{path} stays unavailable")


def query_all(cluster: Cluster, count: int) -> float:
    """Returns the seconds that the query took."""
    begun = time.monotonic()
    answer = cluster.run("?match=^crawl-", QUERY)
    assert answer["rows"] == [[status, 25 * sum(range(count))] for status in (200, 300, 400, 500)], answer
    assert [failed["segment"] for failed in answer["failed"]] == ["crawl-broken"], answer
    return time.monotonic() - begun


def commit_during(cluster: Cluster, name: str, fault: Callable[[], None]) -> None:
    """Runs 24 clients on 12 segments, so that each node writes some. Prints the longest wait for a commit."""
    done = threading.Event()

    def client(number: int) -> list[float]:
        segment, times = f"{name}-{number % 12}", list[float]()
        cluster.run(segment, {"sql": "CREATE TABLE t (client)"}, "table")
        while not done.is_set():
            begun = time.monotonic()
            cluster.run(segment, {"sql": f"INSERT INTO t VALUES ({number})"}, f"{number}-{len(times)}")
            times.append(time.monotonic() - begun)
        found = cluster.run(segment, {"sql": f"SELECT count(*) FROM t WHERE client = {number}"}, "read")
        assert found["rows"] == [[len(times)]], (found, len(times))
        return times

    with ThreadPoolExecutor(24) as pool:
        results = pool.map(client, range(24))
        try:
            time.sleep(2)
            fault()
            time.sleep(3)
        finally:
            done.set()
        times = [seconds for result in results for seconds in result]
    print(f"a writer {name}: {len(times)} commits, each there once; longest wait {max(times):.2f} s")


def main(cluster: Cluster, count: int) -> None:
    def freeze() -> None:
        cluster.signal("n1", signal.SIGSTOP)
        try:
            time.sleep(10)
        finally:
            cluster.signal("n1", signal.SIGCONT)

    with cluster, ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda n: cluster.run(f"crawl-{n}", {"sql": FILL, "params": [n]}), range(count)))
        cluster.run("crawl-broken", {"sql": "CREATE TABLE other (x)"})
        # Steps move the segments to the store meanwhile.
        time.sleep(15)
        first, *times = [query_all(cluster, count) for _ in range(10)]
        usual = statistics.median(times)
        print(f"{count} segments: {usual:.2f} s ({min(times):.2f}–{max(times):.2f}), the first time {first:.2f} s")
        print(f"segments a second and core: {count / usual / (os.cpu_count() or 1):.0f}")
        query = pool.submit(query_all, cluster, count)
        time.sleep(usual / 3)
        cluster.signal("n2", signal.SIGKILL)
        print(f"a node killed in the middle: the same sums after {query.result():.2f} s")
    with cluster:
        commit_during(cluster, "frozen", freeze)
        commit_during(cluster, "killed", lambda: cluster.signal("n3", signal.SIGKILL))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(Cluster(Path(temporary)), int(sys.argv[1]) if len(sys.argv) > 1 else 5000)
