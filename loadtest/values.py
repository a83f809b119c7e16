#!/usr/bin/env python3
"""Measures listings beside reads, and watchers beside writes.

    loadtest/values.py [pages:KEYS] [watchers]        default: pages:100000 watchers

It runs a cluster of three nodes in a temporary folder, and asks it through its proxy and at a node. TAKO=PROGRAM names
the program (default: target/release/tako). Needs wrk.
"""

import asyncio
import json
import random
import re
import resource
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from segments import Cluster

ROUNDS, SECONDS, WATCHERS = 3, 5, 1000
LUA = """
function init(args) method, form, count = args[1], args[2], tonumber(args[3]) end
function request()
  return wrk.format(method, form:format(math.random(0, count - 1)), nil, method == "PUT" and ("x"):rep(100) or nil)
end
"""


def rate(cluster: Cluster, port: int, method: str, form: str, count: int) -> float:
    """Requests a second of 64 clients."""
    script = cluster.folder / "requests.lua"
    script.write_text(LUA)
    command = ["wrk", "-t1", "-c64", f"-d{SECONDS}s", "--timeout", "20s", "-s", str(script), f"http://127.0.0.1:{port}"]
    said = subprocess.run([*command, "--", method, form, str(count)], check=True, capture_output=True, text=True).stdout
    assert "Non-2xx" not in said, said
    return float(re.findall(r"Requests/sec: +([\d.]+)", said)[0])


def ports(cluster: Cluster) -> dict[str, int]:
    config = json.loads((cluster.folder / "cluster.yaml").read_text())
    return {"a node": config["deployments"]["d"]["buckets"]["b1"]["n1"][1], "the proxy": cluster.proxy}


def pages(cluster: Cluster, count: int) -> None:
    def put(first: int) -> None:
        lines = (f'{{"op":"put","key":"user{n:010}","value":"{n:0100}"}}' for n in range(first, min(count, first + 5000)))
        url = f"http://127.0.0.1:{ports(cluster)['a node']}/batch"
        body = "\n".join(lines).encode()
        while b'"error"' in urllib.request.urlopen(url, body, timeout=600).read():
            time.sleep(1)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(put, range(0, count, 5000)))
    time.sleep(30)
    forms = ["/values/user%010d", "/values/?limit=50&after=user%010d"]
    for name, port in ports(cluster).items():
        # The caches are full when each key was on about two pages.
        cold: list[float] = []
        while sum(cold) * SECONDS * 50 < 2 * count:
            cold.append(rate(cluster, port, "GET", forms[1], count))
        rounds = [[rate(cluster, port, "GET", form, count) for form in forms] for _ in range(2 * ROUNDS)]
        gets, listings = (statistics.median(rates) for rates in zip(*rounds[ROUNDS:]))
        print(f"{count} keys at {name}: {gets:.0f} gets, {listings:.0f} pages; {listings / gets:.2f}")
        print(f"  before that, {cold[0]:.0f} pages at first, and {len(cold) * SECONDS} s to fill the caches")


async def ask(link: tuple[asyncio.StreamReader, asyncio.StreamWriter], request: str) -> Any:
    link[1].write(f"{request} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n".encode())
    head = (await link[0].readuntil(b"\r\n\r\n")).decode()
    assert head.startswith("HTTP/1.1 200"), head
    return json.loads(await link[0].readexactly(int(re.findall(r"content-length: (\d+)", head)[0])) or "null")


async def watched(cluster: Cluster, port: int, prefixes: int, is_busy: bool, count: int = WATCHERS) -> float:
    """Prints how long watchers take to wake, from the start of a write. Returns the rate of other writes."""
    begun: dict[str, float] = {}
    delays: list[float] = []
    ready = asyncio.Semaphore(0)

    async def watch(n: int) -> None:
        link = await asyncio.open_connection("127.0.0.1", port)
        try:
            page = await ask(link, "GET /changes/")
            ready.release()
            while True:
                page = await ask(link, f"GET /changes/?prefix=w{n % prefixes}/&wait=30s&cursor={page['cursor']}")
                delays.extend(time.monotonic() - begun[it["key"]] for it in page["changes"] if it["key"] in begun)
        finally:
            link[1].close()

    tasks = [asyncio.create_task(watch(n)) for n in range(count)]
    for _ in tasks:
        await asyncio.wait_for(ready.acquire(), 60)
    await asyncio.sleep(1 + count / 2000)
    load = asyncio.to_thread(rate, cluster, port, "PUT", "/values/other%d", 100_000) if is_busy else asyncio.sleep(5, 0.0)
    writes, link = asyncio.ensure_future(load), await asyncio.open_connection("127.0.0.1", port)
    while not writes.done():
        key = f"w{random.randrange(prefixes)}/{time.monotonic_ns()}"
        begun[key] = time.monotonic()
        await ask(link, f"PUT /values/{key}")
        await asyncio.sleep(max(0.01, 0.001 * count / prefixes))
    await asyncio.sleep(1)
    assert len(delays) >= len(begun) * count // prefixes, "a watcher was not told"
    cuts = statistics.quantiles(delays, n=100)
    beside = "beside 64 writers" if is_busy else "idle"
    print(f"  {count} watchers of {prefixes} prefixes, {beside}: median {cuts[49] * 1000:.0f} ms, 99 % {cuts[98] * 1000:.0f} ms")
    for task in tasks:
        task.cancel()
    link[1].close()
    return writes.result()


def watchers(cluster: Cluster) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    for prefixes in (WATCHERS, 1):
        asyncio.run(watched(cluster, cluster.proxy, prefixes, is_busy=False))
    for count in (WATCHERS, 10 * WATCHERS):
        rounds = []
        for _ in range(ROUNDS):
            time.sleep(3)
            alone = rate(cluster, cluster.proxy, "PUT", "/values/other%d", 100_000)
            rounds.append((asyncio.run(watched(cluster, cluster.proxy, count, True, count)), alone))
        beside, alone = (statistics.median(rates) for rates in zip(*rounds))
        status = Path(f"/proc/{(cluster.folder / 'var/run/p1.pid').read_text().strip()}/status").read_text()
        most = int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) >> 10
        print(f"writes: {beside:.0f} with {count} watchers, {alone:.0f} without; {beside / alone:.2f}; proxy {most} MiB")


for wanted in sys.argv[1:] or ["pages:100000", "watchers"]:
    with tempfile.TemporaryDirectory() as place:
        running = Cluster(Path(place))
        with running:
            if wanted == "watchers":
                watchers(running)
            else:
                pages(running, int(wanted.removeprefix("pages:")))
