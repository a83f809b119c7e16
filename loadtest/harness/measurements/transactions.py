"""`/db/` against `/sql/`, and open transactions against PostgreSQL.

A transfer is BEGIN, two UPDATEs and COMMIT, each in a request of its own unless the row says "one request".
The default cluster is asked through its proxy. PostgreSQL has one synchronous standby, and a table for each
database; it is skipped if it is not installed. Needs wrk.
"""

import json
import re
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Annotated

from harness import peers
from harness.cluster import Cluster
from harness.errors import BadOption
from harness.figures import spread
from harness.load import Wrk
from harness.programs import require
from harness.samples import counting_to
from harness.workspace import Workspace

TINY = ["--rounds 1 --seconds 1 --databases 2"]
ACCOUNTS = 1000
TABLE = f"""CREATE TABLE {{0}} (id INTEGER PRIMARY KEY, money INTEGER);
    {counting_to(ACCOUNTS)} INSERT INTO {{0}} SELECT i, 0 FROM n;"""
# `#` stands for a random account. The two halves differ, so that PostgreSQL has no deadlock.
TAKE = "UPDATE accounts SET money = money - 1 WHERE id = #"
GIVE = f"UPDATE accounts SET money = money + 1 WHERE id = # + {ACCOUNTS // 2}"
READ = "SELECT money FROM accounts WHERE id = #"
TRANSFER = ["BEGIN IMMEDIATE", TAKE, GIVE, "COMMIT"]
# `@` stands for the number of a database.
SQL_PATH, DB_PATH = "/sql/bank@", "/db/bank@/v2/pipeline"
# Each thread sends the bodies in turn to its database, with the baton of the last answer.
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


@dataclass(frozen=True)
class Options:
    databases: Annotated[tuple[int, ...], "numbers of databases; PostgreSQL gets the largest"] = (
        1,
        4,
        16,
        64,
    )
    only: Annotated[str, "a regular expression: only the loads whose names match"] = ""
    rounds: Annotated[int, "number of rounds"] = 3
    seconds: Annotated[int, "time for each load in each round"] = 3


def pipeline(*statements: str, closes: bool = False) -> str:
    requests = [{"type": "execute", "stmt": {"sql": sql}} for sql in statements]
    return f'{{"baton": BATON, "requests": {json.dumps(requests + [{"type": "close"}] * closes)}}}'


def loads_of_tako(workspace: Workspace, options: Options) -> dict[str, Callable[[], float]]:
    cluster, script = Cluster(workspace), workspace.write("load.lua", LUA)
    for database in range(max(options.databases)):
        cluster.sql(f"bank{database}", TABLE.format("accounts"))

    def single(path: str, body: str) -> float:
        return Wrk(script, options.seconds).rate(cluster.proxy, path, 1, body)

    def transfers(databases: int) -> float:
        # Only a thread can keep a baton.
        wrk = Wrk(script, options.seconds, clients=databases, threads=databases)
        rate = wrk.rate(cluster.proxy, DB_PATH, databases, *map(pipeline, TRANSFER))
        # wrk leaves its transactions open, and they must make way.
        workspace.pause(5)
        for database in range(databases):
            cluster.sql(f"bank{database}", "UPDATE accounts SET money = money WHERE 0")
        return rate / len(TRANSFER)

    loads: dict[str, Callable[[], float]] = {}
    for name, sql in {"read": READ, "write": TAKE}.items():
        loads[f"{name}, 64 clients, /sql/"] = partial(single, SQL_PATH, sql)
        loads[f"{name}, 64 clients, /db/"] = partial(single, DB_PATH, pipeline(sql, closes=True))
    whole = pipeline(*TRANSFER, closes=True)
    loads["transfer in one request, 64 clients, 1 database"] = partial(single, DB_PATH, whole)
    for count in options.databases:
        loads[f"transfer, {count} databases with one client each"] = partial(transfers, count)
    return loads


def loads_of_postgresql(workspace: Workspace, options: Options) -> dict[str, Callable[[], float]]:
    if not (primary := peers.postgresql(workspace)):
        return {}
    clients = max(options.databases)
    primary.client("psql", "-c", "".join(TABLE.format(f"accounts{number}") for number in range(clients)))
    lines = [f"\\set a random(1, {ACCOUNTS // 2})", "BEGIN;", f"{TAKE};", f"{GIVE};", "COMMIT;"]
    text = "\n".join(lines).replace("#", ":a").replace("accounts", "accounts:client_id")
    load = ["-n", "-c", clients, "-j", 2, "-T", options.seconds, "-f", workspace.write("transfer.sql", text)]

    def transfers() -> float:
        return float(re.findall(r"tps = ([\d.]+)", primary.client("pgbench", *load, "postgres"))[0])

    return {f"transfer, PostgreSQL, {clients} clients": transfers}


def measure(workspace: Workspace, options: Options) -> None:
    require("wrk")
    try:
        only = re.compile(options.only)
    except re.error as error:
        raise BadOption(f"--only is no regular expression: {error}") from None
    everything = loads_of_tako(workspace, options) | loads_of_postgresql(workspace, options)
    loads = {name: load for name, load in everything.items() if only.search(name)}
    if not loads:
        raise BadOption("--only matches none of these:\n" + "\n".join(everything))
    rounds = [[load() for load in loads.values()] for _ in range(options.rounds)]
    for name, rates in zip(loads, zip(*rounds, strict=True), strict=True):
        workspace.figures.note(name, rate=rates)
        print(f"{spread(rates, '.0f'):>26} a second  {name}")
