#!/usr/bin/env python3
"""Measures `/db/` on the default cluster: single statements beside `/sql/`, and transfers beside PostgreSQL.

A transfer is BEGIN, two UPDATEs and COMMIT, each in a request of its own unless the row says "one request".
Tako is asked through its proxy. PostgreSQL has one synchronous standby, and a table for each database.
Needs wrk. Without PostgreSQL's programs in /usr/lib/postgresql, that peer is skipped.
"""

import argparse
import contextlib
import json
import os
import pathlib
import re
import shutil
import socket
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

ROOT = pathlib.Path(__file__).resolve().parent.parent
DATABASES, ACCOUNTS = 64, 1000
TABLE = f"""CREATE TABLE {{0}} (id INTEGER PRIMARY KEY, money INTEGER);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ACCOUNTS})
    INSERT INTO {{0}} SELECT i, 0 FROM n;"""
#: `#` stands for a random account. The two halves differ, so that PostgreSQL has no deadlock.
TAKE = "UPDATE accounts SET money = money - 1 WHERE id = #"
GIVE = f"UPDATE accounts SET money = money + 1 WHERE id = # + {ACCOUNTS // 2}"
READ = "SELECT money FROM accounts WHERE id = #"
#: Each thread sends the bodies in turn to its database, with the baton of the last answer.
LUA = """
local count = 0
function setup(thread) thread:set("number", count); count = count + 1 end
function init(args)
  path, bodies, at, baton = args[1]:gsub("@", number % tonumber(args[2])), {unpack(args, 3)}, 1, "null"
  math.randomseed(number)
end
function request()
  local body = bodies[at]:gsub("#", function() return math.random(HALF) end):gsub("BATON", baton)
  return wrk.format("POST", path, nil, body)
end
function response(status, headers, body)
  at, baton = status == 200 and at % #bodies + 1 or 1, body:match('^{"baton":("[^"]*")') or "null"
  if status == 200 and body:find('"type":"error"', 1, true) then print("FAILED " .. body) end
end
""".replace("HALF", str(ACCOUNTS // 2))


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as held:
        return [
            held.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)
        ]


def run(*command: object, **options: Any) -> str:
    words = list(map(str, command))
    return str(subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True, **options).stdout)


def script(port: int, database: int, sql: str) -> Any:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/sql/bank{database}", sql.encode()) as answer:
        return json.load(answer)


def pipeline(*statements: str, closes: bool = False) -> str:
    requests = [{"type": "execute", "stmt": {"sql": sql}} for sql in statements]
    return f'{{"baton": BATON, "requests": {json.dumps(requests + [{"type": "close"}] * closes)}}}'


@contextlib.contextmanager
def tako(program: pathlib.Path, folder: pathlib.Path) -> Iterator[int]:
    """Runs three nodes and a proxy, and returns the proxy's port."""
    proxy, coordinator, *ports = free_ports(8)
    nodes = {f"n{n + 1}": ["127.0.0.1", ports[2 * n], ports[2 * n + 1]] for n in range(3)}
    deployment = {"hash": {"buckets_per_key": 1}, "buckets": {"b1": nodes}}
    config = {"coordinators": {"c1": ["127.0.0.1", coordinator]}, "active_deployment": "d"}
    (folder / "cluster.json").write_text(json.dumps({**config, "deployments": {"d": deployment}}))
    command = [program, "cluster", folder / "cluster.json", "--var", folder / "var", "--proxy", str(proxy)]
    with subprocess.Popen(list(map(str, command)), stdout=subprocess.PIPE, text=True) as cluster:
        try:
            next(line for line in cluster.stdout or () if "is ready" in line)
            for database in range(DATABASES):
                script(proxy, database, TABLE.format("accounts"))
            yield proxy
        finally:
            cluster.terminate()


@contextlib.contextmanager
def postgresql(programs: pathlib.Path) -> Iterator[int]:
    """Runs a primary with a synchronous standby, and returns the primary's port."""
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        # PostgreSQL refuses to run as root.
        owner: dict[str, Any] = {"user": "nobody", "cwd": folder} if os.getuid() == 0 else {}
        if owner:
            shutil.chown(folder, "nobody")
        port, second = free_ports(2)
        address = ["-h", "127.0.0.1", "-p", port, "-U", "postgres"]

        def start(name: str, options: str) -> None:
            control = [programs / "pg_ctl", "-D", folder / name]
            run(
                *control,
                "-l",
                folder / f"{name}.log",
                "-o",
                f"-h 127.0.0.1 -k '' {options}",
                "start",
                **owner,
            )
            stack.callback(run, *control, "-m", "immediate", "stop", **owner)

        run(programs / "initdb", "-A", "trust", "-U", "postgres", folder / "primary", **owner)
        start("primary", f"-p {port} -c synchronous_standby_names=*")
        run(programs / "pg_basebackup", *address, "-c", "fast", "-R", "-D", folder / "standby", **owner)
        start("standby", f"-p {second}")
        run(
            programs / "psql", *address, "-c", "".join(TABLE.format(f"accounts{n}") for n in range(DATABASES))
        )
        yield port


def measure(
    options: argparse.Namespace, folder: pathlib.Path, port: int, peer: tuple[pathlib.Path, int] | None
) -> None:
    (folder / "load.lua").write_text(LUA)

    def wrk(path: str, clients: int, databases: int, *bodies: str) -> Callable[[], float]:
        def rate() -> float:
            # Only a thread can keep a baton.
            load = ["-t", clients if bodies[1:] else min(databases, 2), "-c", clients, "-d", options.seconds]
            url = f"http://127.0.0.1:{port}"
            said = run(
                "wrk", *load, "--timeout", 20, "-s", folder / "load.lua", url, "--", path, databases, *bodies
            )
            if "FAILED" in said or "Non-2xx" in said:
                raise SystemExit(f"requests failed: {said[-1000:]}")
            if bodies[1:]:
                # wrk leaves its transactions open, and they must make way.
                time.sleep(5)
                for database in range(databases):
                    script(port, database, "UPDATE accounts SET money = money WHERE 0")
            return float(re.findall(r"Requests/sec: *([\d.]+)", said)[0]) / len(bodies)

        return rate

    def pgbench(programs: pathlib.Path, port: int) -> float:
        lines = [f"\\set a random(1, {ACCOUNTS // 2})", "BEGIN;", f"{TAKE};", f"{GIVE};", "COMMIT;"]
        text = "\n".join(lines).replace("#", ":a").replace("accounts", "accounts:client_id")
        (folder / "transfer.sql").write_text(text)
        load = ["-n", "-c", DATABASES, "-j", 2, "-T", options.seconds, "-f", folder / "transfer.sql"]
        said = run(programs / "pgbench", "-h", "127.0.0.1", "-p", port, "-U", "postgres", *load, "postgres")
        return float(re.findall(r"tps = ([\d.]+)", said)[0])

    db, transfer = "/db/bank@/v2/pipeline", ("BEGIN IMMEDIATE", TAKE, GIVE, "COMMIT")
    loads = {}
    for name, sql in (("read", READ), ("write", TAKE)):
        loads[f"{name}, 64 clients, /sql/"] = wrk("/sql/bank@", 64, 1, sql)
        loads[f"{name}, 64 clients, /db/"] = wrk(db, 64, 1, pipeline(sql, closes=True))
    loads["transfer in one request, 64 clients, 1 database"] = wrk(
        db, 64, 1, pipeline(*transfer, closes=True)
    )
    for count in (1, 4, 16, DATABASES):
        loads[f"transfer, {count} databases with one client each"] = wrk(
            db, count, count, *map(pipeline, transfer)
        )
    if peer:
        loads[f"transfer, PostgreSQL, {DATABASES} clients"] = lambda: pgbench(*peer)
    loads = {name: load for name, load in loads.items() if re.search(options.only, name)}
    rounds = [[load() for load in loads.values()] for _ in range(options.rounds)]
    for name, rates in zip(loads, zip(*rounds, strict=True), strict=True):
        print(f"{statistics.median(rates):8.0f} a second ({min(rates):.0f} to {max(rates):.0f})  {name}")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--tako", type=pathlib.Path, default=ROOT / "target/release/tako", help="the program")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each load (%(default)s)")
    parser.add_argument("--seconds", type=int, default=3, help="length of a run (%(default)s)")
    parser.add_argument("--only", default="", metavar="REGEX", help="only the loads whose names match")
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        programs = max(pathlib.Path("/usr/lib/postgresql").glob("*/bin"), default=None)
        peer = (programs, stack.enter_context(postgresql(programs))) if programs else None
        measure(options, folder, stack.enter_context(tako(options.tako, folder)), peer)


if __name__ == "__main__":
    main()
