"""SQLite files in a bucket of MinIO, as segments of the default cluster.

It scans many small files twice, and reads and writes a large one. Most of the time goes to the upload.
Needs curl.
"""

import contextlib
import json
import os
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from harness import peers
from harness.cluster import Cluster
from harness.programs import output_of, require
from harness.samples import counting_to
from harness.web import Address, exchange, metric_sum
from harness.workspace import Workspace

TINY = ["--files 20 --rows 500"]
UPLOADERS = 8
BUCKET = "crawls"
ANYONE_UPLOADS = {
    "Effect": "Allow",
    "Principal": "*",
    "Action": "s3:PutObject",
    "Resource": f"arn:aws:s3:::{BUCKET}/*",
}


@dataclass(frozen=True)
class Options:
    files: Annotated[int, "number of small files"] = 100_000
    rows: Annotated[int, "rows of the large file; each takes about 550 bytes"] = 1_000_000


def database(path: Path, rows: int) -> bytes:
    with contextlib.closing(sqlite3.connect(path)) as connection:
        connection.executescript(
            f"CREATE TABLE pages (id INTEGER PRIMARY KEY, url TEXT UNIQUE, body); {counting_to(rows)}"
            " INSERT INTO pages SELECT i, 'https://example.org/' || i, randomblob(430) FROM n"
        )
    return path.read_bytes()


def make_bucket(minio: peers.Minio) -> None:
    """Uploads to it need no signature."""
    signed = ["curl", "-fsS", "--noproxy", "*", "--aws-sigv4", f"aws:amz:{minio.REGION}:s3", "-XPUT"]
    signed += ["-u", f"{minio.USER}:{minio.password}", "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
    output_of(*signed, f"{minio.address.url}/{BUCKET}")
    policy = json.dumps({"Version": "2012-10-17", "Statement": [ANYONE_UPLOADS]})
    output_of(
        *signed, f"{minio.address.url}/{BUCKET}?policy=", "-H", "content-type: text/plain", "-d", policy
    )


def upload(minio: Address, names: list[str], file: bytes) -> None:
    with contextlib.closing(minio.connect()) as connection:
        for name in names:
            exchange(connection, "PUT", f"/{BUCKET}/{name}", file)


def measure(workspace: Workspace, options: Options) -> None:
    require("curl")
    minio = peers.Minio(workspace, [workspace.folder / "drive"])
    make_bucket(minio)
    small, names = (
        database(workspace.folder / "small", 3),
        [f"{it // 1000}/{it}.sqlite" for it in range(options.files)],
    )
    with ThreadPoolExecutor(UPLOADERS) as pool:
        list(pool.map(lambda first: upload(minio.address, names[first::UPLOADERS], small), range(UPLOADERS)))
    large = workspace.folder / "large"
    upload(minio.address, ["large.sqlite"], database(large, options.rows))
    os.sync()
    cluster = Cluster(
        workspace, {"files": {"url": f"s3://{BUCKET}", "scan": "off"}}, variables=minio.variables()
    )

    def requests() -> dict[str, int]:
        return {
            it: metric_sum(cluster.http, f'tako_file_requests_total{{kind="{it}"}}') for it in ("list", "get")
        }

    def show(name: str, target: Address, path: str, sql: str = "") -> None:
        before, begun = requests(), time.monotonic()
        answer = json.loads(target.ask("POST", path, sql))
        while path == "/files?scan" and answer["running"]:
            time.sleep(0.2)
            answer = json.loads(target.get("/files"))
        took = time.monotonic() - begun
        sent = {kind: count - before[kind] for kind, count in requests().items()}
        workspace.figures.note(name, seconds=took, **sent)
        print(f"{name}: {took:.3f} s, requests {sent}; {answer.get('rows') or answer['last']}")

    proxy, (first, second, third) = cluster.proxy, cluster.http
    show(f"first scan of {options.files:,} files", proxy, "/files?scan")
    show("a scan that finds nothing new", proxy, "/files?scan")
    title = f"first row of a file of {large.stat().st_size / 1e6:.0f} MB"
    show(title, first, "/sql/large", "SELECT url FROM pages NOT INDEXED LIMIT 1")
    url = f"https://example.org/{max(1, options.rows * 7 // 9)}"
    show(
        "a row of that file by an index",
        second,
        "/sql/large",
        f"SELECT length(body) FROM pages WHERE url = '{url}'",
    )
    for number in range(1, 5):
        show(f"all its rows, run {number}", third, "/sql/large", "SELECT sum(length(body)) FROM pages")
    show("its first write", proxy, "/sql/large", "DELETE FROM pages WHERE id = 1 RETURNING id")
    # The files 1000 to 1999, or else the first thousand.
    pattern, count = (
        ("^1...$", min(1000, options.files - 1000)) if options.files > 1000 else ("^[0-9]", options.files)
    )
    path = f"/sql/?match={pattern}&reduce=SELECT+count(*)+FROM+results"
    show(f"one query on {count:,} small files", proxy, path, "SELECT url FROM pages")
