"""How soon watchers learn of a write, and what they cost other writers.

Watchers and writers use the proxy of the default cluster. A time runs from the start of a write until its
watcher has the answer. The second part also runs with ten times the watchers. Needs wrk.
"""

import asyncio
import json
import random
import re
import statistics
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Any, Self

from harness import system
from harness.cluster import Cluster
from harness.errors import Failure
from harness.figures import medians
from harness.load import Wrk
from harness.programs import require
from harness.web import Address
from harness.workspace import Workspace

TINY = ["--watchers 3 --rounds 1 --seconds 1"]
LUA = """
function request()
  return wrk.format("PUT", ("/values/other%d"):format(math.random(0, 99999)), nil, ("x"):rep(100))
end
"""


@dataclass(frozen=True)
class Options:
    watchers: Annotated[int, "number of watchers"] = 1000
    rounds: Annotated[int, "number of rounds"] = 3
    seconds: Annotated[int, "time for each load in each round"] = 5


@dataclass(frozen=True)
class Connection:
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    @classmethod
    async def to(cls, address: Address) -> Self:
        return cls(*await asyncio.open_connection(address.host, address.port))

    async def ask(self, request: str) -> Any:
        self.writer.write(f"{request} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n".encode())
        head = (await self.reader.readuntil(b"\r\n\r\n")).decode()
        if not head.startswith("HTTP/1.1 200"):
            raise Failure(f"{request}: {head}")
        length = int(re.findall(r"content-length: (\d+)", head)[0])
        return json.loads(await self.reader.readexactly(length) or "null")


async def watched(cluster: Cluster, count: int, prefixes: int, meanwhile: Callable[[], float]) -> float:
    """Writes watched keys while `meanwhile` runs, and returns its rate. Prints the watchers' times."""
    proxy = cluster.proxy
    begun: dict[str, float] = {}
    delays: list[float] = []
    ready = asyncio.Semaphore(0)

    async def watch(number: int) -> None:
        connection = await Connection.to(proxy)
        try:
            page = await connection.ask("GET /changes/")
            ready.release()
            while True:
                page = await connection.ask(
                    f"GET /changes/?prefix=w{number % prefixes}/&wait=30s&cursor={page['cursor']}"
                )
                delays.extend(
                    time.monotonic() - begun[it["key"]] for it in page["changes"] if it["key"] in begun
                )
        finally:
            connection.writer.close()

    tasks = [asyncio.create_task(watch(number)) for number in range(count)]
    for _ in tasks:
        await asyncio.wait_for(ready.acquire(), 60)
    await asyncio.sleep(1 + count / 2000)
    load, connection = asyncio.ensure_future(asyncio.to_thread(meanwhile)), await Connection.to(proxy)
    # Percentiles need two times.
    while not load.done() or len(begun) < 2:
        key = f"w{random.randrange(prefixes)}/{time.monotonic_ns()}"
        begun[key] = time.monotonic()
        await connection.ask(f"PUT /values/{key}")
        await asyncio.sleep(max(0.01, 0.001 * count / prefixes))
    for _ in range(30):
        await asyncio.sleep(1)
        if len(delays) >= len(begun) * count // prefixes:
            break
    else:
        raise Failure("a watcher was not told")
    cuts = statistics.quantiles(delays, n=100)
    beside = "beside 64 writers" if load.result() else "without other load"
    times = f"median {cuts[49] * 1000:.0f} ms, 99 % {cuts[98] * 1000:.0f} ms"
    print(f"  {count} watchers of {prefixes} prefixes, {beside}: {times}")
    where = "all on one prefix" if prefixes == 1 else "each on its own prefix"
    cluster.workspace.figures.note(
        f"delay: {count:,}, {where}, {beside}", p50_ms=1000 * cuts[49], p99_ms=1000 * cuts[98]
    )
    for task in tasks:
        task.cancel()
    connection.writer.close()
    return load.result()


def measure(workspace: Workspace, options: Options) -> None:
    require("wrk")
    cluster, wrk = Cluster(workspace), Wrk(workspace.write("put.lua", LUA), options.seconds)
    system.allow_all_open_files()

    def rest() -> float:
        time.sleep(options.seconds)
        return 0

    def write() -> float:
        return wrk.rate(cluster.proxy)

    for prefixes in (options.watchers, 1):
        asyncio.run(watched(cluster, options.watchers, prefixes, rest))
    for count in (options.watchers, 10 * options.watchers):
        rounds = []
        for _ in range(options.rounds):
            workspace.pause(3)
            rounds.append([write(), asyncio.run(watched(cluster, count, count, write))])
        alone, beside = medians(rounds)
        peak = system.memory_mib(cluster.pid("p1"), "VmHWM")
        workspace.figures.note(
            f"writes: {count:,}", beside=beside, alone=alone, ratio=beside / alone, peak_mib=peak
        )
        rates = f"{beside:.0f} with {count} watchers, {alone:.0f} without; {beside / alone:.2f}"
        print(f"writes: {rates}; proxy {peak:.0f} MiB")
