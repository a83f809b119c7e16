"""Clients that know what each answer must be. Their live data are bounded, but their names keep changing.

Each key and database has one client, which sends one request at a time. A write that failed may or may
not have happened, so the ledger allows both.
"""

import http.client
import json
import random
import threading
import time
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from harness.errors import Failure, expect
from harness.samples import counting_to
from harness.web import Address, Refused, exchange

# Longer than any fault, so that no request is still under way when its client sends the next one.
PATIENCE_SECONDS = 120
REQUESTS_PER_CONNECTION = 200
FEED_SECONDS_MAX = 180
# Words of the errors with which a fault ends a transaction or a script.
ENDED_BY_FAULT = (
    "STREAM_EXPIRED",
    "TRANSACTION_LOST",
    "TRANSACTION_TIMEOUT",
    "SQLITE_BUSY",
    "the process that ran the script has ended",
)
VALUE_SIZES = [100] * 40 + [1000] * 40 + [8000] * 19 + [100_000]
ACCOUNTS, ENTRIES = 100, 300
SCHEMA = f"""
CREATE TABLE IF NOT EXISTS commits AS SELECT 0 AS count;
CREATE TABLE IF NOT EXISTS accounts AS {counting_to(ACCOUNTS)} SELECT i AS id, 0 AS money FROM n;
CREATE TABLE IF NOT EXISTS entries (id INTEGER PRIMARY KEY, body BLOB)
"""
STATE = "SELECT count, (SELECT sum(money) FROM accounts), (SELECT count(*) FROM entries) FROM commits"


class Unavailable(Exception):
    """A request failed in a way that a fault explains."""


class Ledger:
    """What all clients share: their counts, the wrong answers, and the events that the feed owes."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.counts: Counter[str] = Counter()
        self.wrong: list[str] = []
        # By key, in microseconds: the start of the last acknowledged write, and the newest event.
        self.written: dict[str, int] = {}
        self.reported: dict[str, int] = {}

    def count(self, what: str) -> None:
        with self.lock:
            self.counts[what] += 1

    def note(self, times: dict[str, int], key: str, micros: int) -> None:
        with self.lock:
            times[key] = max(micros, times.get(key, 0))

    def unreported(self, older_than_seconds: float) -> list[str]:
        """The keys whose last write the feed has not told yet."""
        before = time.time_ns() // 1000 - older_than_seconds * 1e6
        with self.lock:
            self.written = {key: at for key, at in self.written.items() if self.reported.get(key, 0) < at}
            return [key for key, at in self.written.items() if at < before]


class Client:
    """Subclasses raise `Failure` for a wrong answer."""

    kind: str

    def __init__(self, ledger: Ledger, proxy: Address, name: str) -> None:
        self.ledger, self.name, self.random = ledger, name, random.Random(name)
        self.connection, self.requests = proxy.connect(PATIENCE_SECONDS), 0

    def prepare(self) -> None:
        """Runs before the first fault."""

    def act(self) -> None:
        raise NotImplementedError

    def audit(self) -> None:
        """Reads all of this client's data, after the last fault."""

    def ask(self, method: str, path: str, body: str | bytes = b"") -> bytes | None:
        """Returns None for 404."""
        self.requests += 1
        if self.requests % REQUESTS_PER_CONNECTION == 0:
            self.connection.close()
        try:
            return exchange(self.connection, method, path, body)
        except Refused as refusal:
            if refusal.status == 404:
                return None
            is_explained = refusal.status in (503, 504) or any(it in str(refusal) for it in ENDED_BY_FAULT)
            raise (Unavailable if is_explained else Failure)(str(refusal)) from None
        except (OSError, http.client.HTTPException) as error:
            self.connection.close()
            raise Unavailable(f"{method} {path}: {error!r}") from None

    def ask_json(self, method: str, path: str, body: str = "") -> Any:
        answer = self.ask(method, path, body)
        if answer is None:
            raise Failure(f"{method} {path}: 404")
        return json.loads(answer)

    def run(self, rate: float, ended: threading.Event) -> None:
        due = time.monotonic()
        while not ended.wait(max(0, due - time.monotonic())):
            due = max(due + 1 / rate, time.monotonic())
            try:
                self.act()
                self.ledger.count(f"done/{self.kind}")
            except Unavailable as error:
                self.ledger.count(f"failed/{self.kind}")
                print(f"{time.strftime('%T')} {str(error).strip()[:200]}")
                ended.wait(0.5)
            except Exception as error:  # noqa: BLE001  # An answer of another shape is wrong too.
                self.ledger.wrong.append(f"{self.kind} {self.name}: {error!r}")
                ended.wait(5)


@dataclass
class Slot:
    """A place for one live value. After a delete, it gets a new key."""

    name: str
    generation: int = 0
    # The numbers of the writes that a read may return. None stands for no value.
    possible: set[int | None] = field(default_factory=lambda: {None})

    @property
    def key(self) -> str:
        return f"{self.name}-{self.generation}"


def value_of(key: str, number: int) -> bytes:
    chance = random.Random(f"{key} {number}")
    return b"%d " % number + chance.randbytes(chance.choice(VALUE_SIZES))


class Values(Client):
    """Reads, overwrites and deletes values, and writes some that expire."""

    kind = "values"

    def __init__(self, ledger: Ledger, proxy: Address, name: str, keys: int) -> None:
        super().__init__(ledger, proxy, name)
        self.slots = [Slot(f"{name}/{number}") for number in range(keys)]

    def read(self, slot: Slot) -> None:
        value = self.ask("GET", f"/values/{slot.key}")
        number = None if value is None else int(value.partition(b" ")[0])
        if number not in slot.possible:
            raise Failure(f"{slot.key} has write {number}, but must have one of {slot.possible}")
        if number is not None and value != value_of(slot.key, number):
            raise Failure(f"{slot.key} is damaged")

    def write(self, slot: Slot, number: int | None) -> None:
        slot.possible.add(number)
        path, begun = f"/values/{slot.key}", time.time_ns() // 1000
        if number is None:
            self.ask("DELETE", path)
        else:
            self.ask("PUT", path, value_of(slot.key, number))
        slot.possible = {number}
        self.ledger.note(self.ledger.written, slot.key, begun)

    def act(self) -> None:
        slot, draw = self.random.choice(self.slots), self.random.random()
        if draw < 0.45:
            self.read(slot)
        elif draw < 0.85:
            self.write(slot, self.requests)
        elif draw < 0.95:
            self.write(slot, None)
            self.read(slot)
            slot.generation += 1
        elif draw < 0.998:
            self.ask("PUT", f"/values/expiring/{self.name}/{self.requests}?ttl=30", value_of("", 0)[:500])
        else:
            self.ask_json("GET", f"/values/?prefix={self.name}/&limit=100")

    def audit(self) -> None:
        for slot in self.slots:
            self.read(slot)
            for generation in range(max(0, slot.generation - 2), slot.generation):
                self.read(Slot(slot.name, generation))


@dataclass
class Database:
    name: str
    commits: int = 0
    # Commits that failed, and may still show.
    doubtful: int = 0

    def check(self, row: list[int], own: int) -> None:
        """Takes the row of `STATE`, which has `own` commits of the request that read it."""
        commits, money, entries = row
        surplus = commits - own - self.commits
        if not 0 <= surplus <= self.doubtful:
            raise Failure(f"{commits - own} commits, but the ledger has {self}")
        expect((money, entries), (0, min(commits, ENTRIES)), f"money and entries of {self.name}")
        self.commits, self.doubtful = commits - own, self.doubtful - surplus


class Bank(Client):
    """Moves money in its databases, by scripts and by transactions that stay open between requests."""

    kind = "SQL"

    def __init__(self, ledger: Ledger, proxy: Address, name: str, databases: int) -> None:
        super().__init__(ledger, proxy, name)
        self.databases = [Database(f"{name}-{number}") for number in range(databases)]

    def prepare(self) -> None:
        for database in self.databases:
            self.ask_json("POST", f"/sql/{database.name}", SCHEMA)

    def transfer(self) -> list[str]:
        giver, taker = self.random.sample(range(1, ACCOUNTS + 1), 2)
        return [
            f"UPDATE accounts SET money = money - 7 WHERE id = {giver}",
            "UPDATE commits SET count = count + 1",
            "INSERT INTO entries SELECT count, randomblob(500) FROM commits",
            f"DELETE FROM entries WHERE id <= (SELECT count FROM commits) - {ENTRIES}",
            f"UPDATE accounts SET money = money + 7 WHERE id = {taker}",
        ]

    def read(self, database: Database) -> None:
        database.check(self.ask_json("POST", f"/sql/{database.name}", STATE)["rows"][0], own=0)

    def script(self, database: Database) -> None:
        try:
            answer = self.ask_json("POST", f"/sql/{database.name}", ";".join([*self.transfer(), STATE]))
        except Unavailable:
            database.doubtful += 1
            raise
        database.check(answer["rows"][0], own=1)
        database.commits += 1

    def pipeline(self, database: Database, baton: str | None, statements: list[str], closes: bool) -> Any:
        requests = [{"type": "execute", "stmt": {"sql": sql}} for sql in statements]
        body = json.dumps({"baton": baton, "requests": requests + [{"type": "close"}] * closes})
        answer = self.ask_json("POST", f"/db/{database.name}/v2/pipeline", body)
        if errors := [it["error"] for it in answer["results"] if it["type"] == "error"]:
            raise Unavailable(f"{database.name}: {errors[0]}")
        return answer

    def transaction(self, database: Database, end: str) -> None:
        # If BEGIN failed, statements in the same request would commit singly.
        baton = self.pipeline(database, None, ["BEGIN IMMEDIATE"], closes=False)["baton"]
        for statement in [*self.transfer(), STATE]:
            answer = self.pipeline(database, baton, [statement], closes=False)
            baton = answer["baton"]
        row = answer["results"][0]["response"]["result"]["rows"][0]
        database.check([int(it["value"]) for it in row], own=1)
        commits = end == "COMMIT"
        database.doubtful += commits
        self.pipeline(database, baton, [end], closes=True)
        database.doubtful -= commits
        database.commits += commits

    def act(self) -> None:
        database, draw = self.random.choice(self.databases), self.random.random()
        if draw < 0.3:
            self.read(database)
        elif draw < 0.85:
            self.script(database)
        else:
            self.transaction(database, "COMMIT" if draw < 0.97 else "ROLLBACK")

    def audit(self) -> None:
        for database in self.databases:
            self.read(database)
            answer = self.ask_json("POST", f"/sql/{database.name}", "PRAGMA integrity_check")
            expect(answer["rows"], [["ok"]], f"the integrity of {database.name}")


class Visitor(Client):
    """Creates a database, and deletes it again."""

    kind = "short-lived databases"
    number = 0

    def act(self) -> None:
        name = f"{self.name}-{self.number}"
        answer = self.ask_json("POST", f"/sql/{name}", f"{SCHEMA}; {STATE}")
        expect(answer["rows"], [[0, 0, 0]], f"the new database {name}")
        self.ask("DELETE", f"/segments/{name}")
        self.number += 1
        expect(self.ask("GET", f"/segments/{name}"), None, f"the deleted database {name}")


class Watcher(Client):
    """Follows the feed with one cursor, from the start to the end."""

    kind = "feed"
    cursor = ""

    def prepare(self) -> None:
        self.cursor = self.ask_json("GET", "/changes/")["cursor"]

    def act(self) -> None:
        answer = self.ask_json("GET", f"/changes/?cursor={self.cursor}&wait=2s")
        for change in answer["changes"]:
            self.ledger.note(self.ledger.reported, change["key"], change["timestamp"])
        self.cursor = answer["cursor"]
        expect(self.ledger.unreported(FEED_SECONDS_MAX)[:3], [], "writes that the feed has not told")

    def audit(self) -> None:
        # It fails when a write has waited too long.
        while self.ledger.unreported(0):
            self.act()
