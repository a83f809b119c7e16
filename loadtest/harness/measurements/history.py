"""Commits with and without history; reads of the past, restores, branches, and a migration of many segments.

Each part has new default clusters, and asks them through their proxies. `commits` needs wrk.
"""

import json
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Literal, get_args

from harness.cluster import Cluster
from harness.errors import expect
from harness.figures import medians, timed
from harness.load import Wrk
from harness.programs import output_of, require
from harness.samples import CRAWL, counting_to
from harness.workspace import Workspace

Part = Literal["commits", "reads", "copies", "migration"]
TINY = [
    "--parts commits --rounds 1 --seconds 1 --written-segments 3",
    "--parts reads copies migration --read-segments 2 --points 5 --copied-rows 200 --migrated-segments 10",
]
LUA = """
function init(args) prefix, count = args[1], tonumber(args[2]) end
function request()
  local row = ("INSERT INTO t VALUES ('%08x', '%s')"):format(math.random(0, 0xffffffff), ("x"):rep(100))
  return wrk.format("POST", prefix .. math.random(0, count - 1), nil, row)
end
"""


@dataclass(frozen=True)
class Options:
    parts: Annotated[tuple[Part, ...], "only these parts"] = get_args(Part)
    rounds: Annotated[int, "commits: number of rounds"] = 3
    seconds: Annotated[int, "commits: time for each cluster in each round"] = 4
    written_segments: Annotated[tuple[int, ...], "commits: segments that 64 clients write"] = (1, 64, 1500)
    read_segments: Annotated[int, "reads: segments of 1 MB, of which half are read in the past"] = 60
    points: Annotated[int, "reads: commits in the history of each"] = 20
    copied_rows: Annotated[int, "copies: rows of 1,000 bytes"] = 48_800
    migrated_segments: Annotated[int, "migration: segments of 100 rows"] = 5000


def on_all(cluster: Cluster, prefix: str, count: int, sql: str, **more: object) -> None:
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda number: cluster.sql(f"{prefix}{number}", sql, "", **more), range(count)))


def count_rows(cluster: Cluster, path: str, wanted: int) -> None:
    expect(cluster.sql(path, "SELECT count(*) FROM t")["rows"], [[wanted]], f"the rows of {path}")


def commits(workspace: Workspace, options: Options) -> None:
    script = workspace.write("commit.lua", LUA)
    both = [Cluster(workspace, {"segment_history": window}, name=window) for window in ("1d", "off")]
    for clients, count in [(1, 1), *((64, it) for it in options.written_segments)]:
        prefix, wrk = f"{clients}-{count}-", Wrk(script, options.seconds, clients)
        for cluster in both:
            on_all(cluster, prefix, count, "CREATE TABLE t (key UNIQUE ON CONFLICT REPLACE, value)")
        kept, off = medians(
            [[wrk.rate(it.proxy, f"/sql/{prefix}", count) for it in both] for _ in range(options.rounds)]
        )
        workspace.figures.note(
            f"commits: {clients} on {count}",
            clients=clients,
            databases=count,
            kept=kept,
            off=off,
            ratio=kept / off,
        )
        rates = f"{kept:.0f} with history, {off:.0f} without; {kept / off:.2f}"
        print(f"{clients} clients, {count} segments: {rates}")


def reads(workspace: Workspace, options: Options) -> None:
    cluster, pairs = Cluster(workspace), max(1, options.read_segments // 2)
    on_all(cluster, "s", 2 * pairs, f"CREATE TABLE t AS {counting_to(1000)} SELECT randomblob(1000) FROM n")
    micros = []
    for _ in range(options.points):
        on_all(cluster, "s", 2 * pairs, "INSERT INTO t VALUES (1)")
        micros.append(time.time_ns() // 1000)
        time.sleep(1)
    # No session and no cache in memory has the segments after this.
    cluster.restart()
    commits_then = min(5, options.points)
    rounds = []
    for pair in range(pairs):
        now = partial(count_rows, cluster, f"s{2 * pair}", 1000 + options.points)
        then = partial(
            count_rows, cluster, f"s{2 * pair + 1}?at={micros[commits_then - 1]}", 1000 + commits_then
        )
        rounds.append([1000 * timed(now), 1000 * timed(then)])
    present, past = medians(rounds)
    workspace.figures.note("work: first read of 1 MB after a restart", ms=present)
    workspace.figures.note("work: the same at a time in the past", ms=past)
    print(f"first read of 1 MB: {present:.1f} ms now, {past:.1f} ms in the past; {past / present:.2f}")


def copies(workspace: Workspace, options: Options) -> None:
    cluster, rows = Cluster(workspace), options.copied_rows
    for name, value in {
        "text": "hex(randomblob(100)) || printf('%.800c', 'x')",
        "random": "randomblob(1000)",
    }.items():
        cluster.sql(name, f"CREATE TABLE t AS {counting_to(rows)} SELECT {value} FROM n")
        cluster.proxy.ask("POST", f"/segments/{name}?mark=full")
        restores, branches = list[float](), list[float]()
        for number in range(5):
            cluster.sql(name, "DELETE FROM t WHERE rowid < 100")
            workspace.pause(2)
            restores.append(timed(partial(cluster.proxy.ask, "POST", f"/segments/{name}?restore&at=full")))
            workspace.pause(2)
            branches.append(
                timed(partial(cluster.proxy.ask, "PUT", f"/segments/{name}-{number}?from={name}"))
            )
            count_rows(cluster, f"{name}-{number}", rows)
        times = f"restore {statistics.median(restores):.2f} s, branch {statistics.median(branches):.2f} s"
        # Four rows fill a page of 4 KiB.
        copied = f"{rows * 1024 / 1e6:.0f} MB of {name} rows"
        print(f"{copied}: {times}")
        for kind, seconds in {"restore": restores, "branch": branches}.items():
            workspace.figures.note(f"work: {kind} of {copied}", ms=[1000 * it for it in seconds])


def migration(workspace: Workspace, options: Options) -> None:
    cluster, scripts, count = Cluster(workspace), workspace.temporary_folder(), options.migrated_segments
    (scripts / "1_seen.sql").write_text(
        "ALTER TABLE pages ADD seen TEXT; CREATE INDEX statuses ON pages (status);"
    )
    on_all(cluster, "crawl-", count, CRAWL, params=[1])
    command = [workspace.programs.tako(), "schema", "apply", "--prefix", "crawl-", "--url", cluster.proxy]
    begun = time.monotonic()
    said = output_of(*command, "--output", "json", scripts).stdout
    expect(json.loads(said)["migrated"], count, "the migrated segments")
    seconds = time.monotonic() - begun
    print(f"{count} databases migrated: {seconds:.1f} s")
    workspace.figures.note(f"work: `tako schema apply` on {count:,} databases", ms=1000 * seconds)


def measure(workspace: Workspace, options: Options) -> None:
    if "commits" in options.parts:
        require("wrk")
    parts = {"commits": commits, "reads": reads, "copies": copies, "migration": migration}
    for name in options.parts:
        with workspace.inner() as part:
            parts[name](part, options)
