"""Pages of 50 keys beside reads, at a node and through the proxy of the default cluster.

Values have 100 bytes, and all are in snapshots. Each page begins at a random key. Needs wrk.
"""

import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Annotated

from harness.cluster import Cluster
from harness.figures import medians
from harness.load import Wrk
from harness.programs import require
from harness.web import Address
from harness.workspace import Workspace

TINY = ["--keys 200 --rounds 1 --seconds 1"]
BATCH = 5000
GET, PAGE = "/values/user%010d", "/values/?limit=50&after=user%010d"
LUA = """
function init(args) form, count = args[1], tonumber(args[2]) end
function request() return wrk.format("GET", form:format(math.random(0, count - 1))) end
"""


@dataclass(frozen=True)
class Options:
    keys: Annotated[tuple[int, ...], "one cluster for each number of keys"] = (100_000,)
    rounds: Annotated[int, "number of rounds that count; as many come before them"] = 3
    seconds: Annotated[int, "time for each load in each round"] = 5


def fill(node: Address, count: int) -> None:
    def put(first: int) -> None:
        numbers = range(first, min(count, first + BATCH))
        body = "\n".join(f'{{"op":"put","key":"user{n:010}","value":"{n:0100}"}}' for n in numbers)
        while b'"error"' in node.ask("POST", "/batch", body):
            time.sleep(1)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(put, range(0, count, BATCH)))


def measure(workspace: Workspace, options: Options) -> None:
    require("wrk")
    wrk = Wrk(workspace.write("get.lua", LUA), options.seconds)
    for count in options.keys:
        with workspace.inner() as part:
            cluster = Cluster(part)
            fill(cluster.http[0], count)
            cluster.request_steps()
            # Compactions follow, which take longer with more keys.
            part.pause(min(30, count / 20_000))
            for name, target in {"a node": cluster.http[0], "the proxy": cluster.proxy}.items():
                # The caches are full when each key was on about two pages.
                cold: list[float] = []
                while sum(cold) * options.seconds * 50 < 2 * count:
                    cold.append(wrk.rate(target, PAGE, count))
                rounds = [
                    [wrk.rate(target, it, count) for it in (GET, PAGE)] for _ in range(2 * options.rounds)
                ]
                gets, pages = medians(rounds[options.rounds :])
                print(f"{count} keys at {name}: {gets:.0f} gets, {pages:.0f} pages; {pages / gets:.2f}")
                filling = len(cold) * options.seconds
                workspace.figures.note(
                    f"{count:,} keys, at {name}",
                    gets=gets,
                    pages=pages,
                    ratio=pages / gets,
                    first_pages=cold[0],
                )
                print(f"  before that, {cold[0]:.0f} pages at first, and {filling} s to fill the caches")
