#!/usr/bin/env python3
"""Measures SQLite files in a bucket of MinIO as segments of the default cluster.

    loadtest/files.py [FILES]        default: 100000; most of the time goes to their upload

It scans that many small files twice, and reads one row of a file of 500 MB. TAKO names the program, MINIO the server
(examples/minio/get-minio.sh builds one). All runs on loopback, and is removed afterwards.
"""

import contextlib
import http.client
import json
import os
import re
import socket
import sqlite3
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

TARGET = Path(__file__).resolve().parent.parent / "target"
TAKO = os.environ.get("TAKO", str(TARGET / "release/tako"))
MINIO = os.environ.get("MINIO", str(TARGET / "tools/minio"))
KEY = "minioadmin"
UPLOADERS = 8
POLICY = {"Effect": "Allow", "Principal": "*", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::crawls/*"}


def ask(port: int, method: str, path: str, body: str = "") -> str:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=120)) as connection:
        connection.request(method, path, body)
        answer = connection.getresponse()
        text = answer.read().decode()
    if answer.status != 200:
        raise OSError(f"{path}: {answer.status} {text}")
    return text


def wait_for(port: int, path: str) -> None:
    for _ in range(300):
        with contextlib.suppress(OSError):
            ask(port, "GET", path)
            return
        time.sleep(0.2)
    sys.exit(f"nothing answers {path}")


def database(path: Path, rows: int) -> bytes:
    with contextlib.closing(sqlite3.connect(path)) as connection:
        connection.executescript(
            "CREATE TABLE pages (id INTEGER PRIMARY KEY, url TEXT UNIQUE, body);"
            f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})"
            "INSERT INTO pages SELECT i, 'https://example.org/' || i, randomblob(430) FROM n"
        )
    return path.read_bytes()


def upload(port: int, names: list[str], file: bytes) -> None:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
        for name in names:
            connection.request("PUT", f"/crawls/{name}", file)
            answer = connection.getresponse()
            if answer.read() or answer.status != 200:
                sys.exit(f"the upload of {name} failed with {answer.status}")


def measure(count: int, folder: Path, running: contextlib.ExitStack) -> None:
    with contextlib.ExitStack() as held:
        ports = [held.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(9)]
    minio, proxy, coordinator, *others = ports
    nodes = others[:3]
    endpoint = f"http://127.0.0.1:{minio}"
    keys = dict.fromkeys(["MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"], KEY)
    more = {"AWS_ENDPOINT": endpoint, "AWS_ALLOW_HTTP": "true", "AWS_REGION": "us-east-1"}
    environment = {**os.environ, **keys, **more, "MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}

    def start(*command: str) -> None:
        process = subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        running.enter_context(process)
        running.callback(process.terminate)

    def requests() -> dict[str, int]:
        text = "".join(ask(port, "GET", "/metrics") for port in nodes)
        found = re.findall(r'tako_file_requests_total{kind="(\w+)"} (\d+)', text)
        return {kind: sum(int(number) for other, number in found if other == kind) for kind in ("list", "get")}

    def timed(name: str, port: int, path: str, body: str = "") -> None:
        before, began = requests(), time.monotonic()
        answer = ask(port, "POST", path, body)
        while path == "/files?scan" and json.loads(answer)["running"]:
            time.sleep(0.2)
            answer = ask(port, "GET", "/files")
        took, sent = time.monotonic() - began, {kind: it - before[kind] for kind, it in requests().items()}
        result = json.loads(answer)
        print(f"{name}: {took:.3f} s, requests {sent}; {result.get('rows') or result['last']}", flush=True)

    start(MINIO, "server", "--quiet", "--address", f"127.0.0.1:{minio}", str(folder / "minio"))
    wait_for(minio, "/minio/health/cluster")
    signed = ["curl", "-fsS", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3", "-u", f"{KEY}:{KEY}", "-XPUT"]
    signed += ["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
    subprocess.run([*signed, f"{endpoint}/crawls"], check=True)
    policy = json.dumps({"Version": "2012-10-17", "Statement": [POLICY]})
    subprocess.run([*signed, f"{endpoint}/crawls?policy=", "-H", "content-type: text/plain", "-d", policy], check=True)
    small, names = database(folder / "small", 3), [f"{it // 1000}/{it}.sqlite" for it in range(count)]
    with ThreadPoolExecutor(UPLOADERS) as pool:
        list(pool.map(lambda first: upload(minio, names[first::UPLOADERS], small), range(UPLOADERS)))
    upload(minio, ["large.sqlite"], database(folder / "large", 1_000_000))
    os.sync()

    bucket = {f"n{at + 1}": ["127.0.0.1", port, others[at + 3]] for at, port in enumerate(nodes)}
    configuration = {
        "active_deployment": "d",
        "coordinators": {"c1": ["127.0.0.1", coordinator]},
        "files": {"url": "s3://crawls", "scan": "off"},
        "deployments": {"d": {"hash": {"buckets_per_key": 1}, "buckets": {"b1": bucket}}},
    }
    (folder / "cluster.yaml").write_text(json.dumps(configuration))
    start(TAKO, "cluster", str(folder / "cluster.yaml"), "-p", str(proxy), "--var", str(folder / "var"))
    wait_for(proxy, "/readyz?replicas=all")
    timed("first scan", proxy, "/files?scan")
    timed("scan without news", proxy, "/files?scan")
    print(f"the large file has {(folder / 'large').stat().st_size / 1e6:.0f} MB")
    timed("its first row", nodes[0], "/sql/large", "SELECT url FROM pages NOT INDEXED LIMIT 1")
    timed("a row by an index", nodes[1], "/sql/large", "SELECT length(body) FROM pages WHERE url = 'https://example.org/777777'")
    for number in range(1, 5):
        timed(f"all rows, run {number}", nodes[2], "/sql/large", "SELECT sum(length(body)) FROM pages")
    timed("its first write", proxy, "/sql/large", "DELETE FROM pages WHERE id = 1 RETURNING id")
    timed("one query on 1,000 small files", proxy, "/sql/?match=^1...$&reduce=SELECT+count(*)+FROM+results", "SELECT url FROM pages")


with tempfile.TemporaryDirectory() as temporary, contextlib.ExitStack() as processes:
    measure(int(sys.argv[1]) if sys.argv[1:] else 100_000, Path(temporary), processes)
