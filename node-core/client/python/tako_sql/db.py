"""The Python DB-API (PEP 249) with real transactions, for `http://HOST:PORT/db/NAME/`.

It behaves like `sqlite3` where it can. docs/guides/python.md is the manual.
"""

from __future__ import annotations

import contextlib
import itertools
import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from types import TracebackType
from typing import TYPE_CHECKING, Any

from tako_sql import (
    BINARY,
    DATETIME,
    NUMBER,
    ROWID,
    STRING,
    Binary,
    DatabaseError,
    DataError,
    Date,
    DateFromTicks,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    Parameters,
    ProgrammingError,
    Row,
    Time,
    TimeFromTicks,
    Timestamp,
    TimestampFromTicks,
    Warning,
    apilevel,
    paramstyle,
    sqlite_version_info,
    threadsafety,
)
from tako_sql._stream import (
    NO_ANSWER,
    NOT_SENT,
    Ended,
    Json,
    OutcomeUnknownError,
    Stream,
    TransactionError,
    decoded,
    encoded,
    error_of,
)

__all__ = [
    "BINARY", "DATETIME", "NUMBER", "ROWID", "STRING", "Binary", "Connection", "Cursor", "DataError",
    "DatabaseError", "Date", "DateFromTicks", "Error", "IntegrityError", "InterfaceError", "InternalError",
    "NotSupportedError", "OperationalError", "OutcomeUnknownError", "ProgrammingError", "Time",
    "TimeFromTicks", "Timestamp", "TimestampFromTicks", "TransactionError", "Warning", "apilevel", "connect",
    "paramstyle", "sqlite_version_info", "threadsafety",
]  # fmt: skip

if TYPE_CHECKING:
    from typing import Self

#: Seconds before each further attempt of a request that has stored nothing.
_PAUSES = (0, 0.1, 0.5, 2)
#: After these codes, a request outside a transaction has surely stored nothing, and may succeed soon.
_PASSING = (NOT_SENT, "UNAVAILABLE", "RATE_LIMITED", "TRANSACTION_LOST")
#: `executemany` sends so many rows, or about so many bytes, in one request.
_MANY_ROWS, _MANY_BYTES = 1000, 2 << 20
#: `sqlite3`'s levels all mean the first one here.
_LEVELS = ("READ COMMITTED", "SERIALIZABLE", None, "", "DEFERRED", "IMMEDIATE", "EXCLUSIVE")

_TOKEN = re.compile(r"""--[^\n]*|/\*.*?(?:\*/|\Z)|('[^']*'|"[^"]*"|`[^`]*`|\[[^]]*]|\w+|[^\s;])""", re.DOTALL)
_QUERIES = ("select", "values", "explain")
#: These begin no transaction by themselves.
_CONTROLS = ("begin", "commit", "end", "rollback", "release", "pragma", "vacuum", "")
#: The PRAGMAs that last as long as a connection. A new stream gets them again.
_SETTINGS = (
    "analysis_limit", "automatic_index", "case_sensitive_like", "cell_size_check", "foreign_keys",
    "legacy_alter_table", "query_only", "recursive_triggers", "reverse_unordered_selects", "trusted_schema",
)  # fmt: skip


def _words(sql: str) -> Iterator[str]:
    return (found[1].lower() for found in _TOKEN.finditer(sql) if found[1])


def _verb(sql: str) -> str:
    """The word that says what a statement does, also after `WITH`."""
    words = _words(sql)
    first = next(words, "")
    if first != "with":
        return first
    for word, following in itertools.pairwise(words):
        if word in ("insert", "update", "delete") or (word, following) == ("replace", "into"):
            return word
    return "select"


class Connection:
    """A connection to one database. It sends nothing until its first statement.

    `isolation_level` says when a transaction begins: at the first write (`"READ COMMITTED"`), at the first
    statement (`"SERIALIZABLE"`), or only at your own `BEGIN` (`None`). `converters` turn the values of
    columns with these declared types, in capitals, from their text in bytes into objects, as in `sqlite3`.
    """

    def __init__(
        self,
        url: str,
        *,
        token: str | None = None,
        cafile: str | None = None,
        timeout: float = 120,
        isolation_level: str | None = "READ COMMITTED",
        foreign_keys: bool = False,
        converters: Mapping[str, Callable[[bytes], Any]] | None = None,
    ) -> None:
        self._stream = Stream(url, token, cafile, timeout)
        self._settings = {} if foreign_keys else {"foreign_keys": "PRAGMA foreign_keys = OFF"}
        #: The reason why the open transaction is gone, until the program has called `rollback`.
        self._failure: str | None = None
        self._is_closed = False
        self.in_transaction = False
        self.isolation_level = isolation_level
        self.converters = converters or {}

    @property
    def isolation_level(self) -> str | None:
        """See the class. Setting it to `None` commits, as in `sqlite3`."""
        return self._isolation_level

    @isolation_level.setter
    def isolation_level(self, level: str | None) -> None:
        if level not in _LEVELS:
            raise InterfaceError(f"isolation_level is READ COMMITTED, SERIALIZABLE or None, not {level}")
        if level is None:
            self.commit()
        self._isolation_level = level

    def cursor(self) -> Cursor:
        """A new cursor."""
        self._check_open()
        return Cursor(self)

    def execute(self, sql: str, parameters: Parameters = ()) -> Cursor:
        """Runs a statement with a new cursor."""
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, all_parameters: Iterable[Parameters]) -> Cursor:
        """Runs a statement for each set of parameters, with a new cursor."""
        return self.cursor().executemany(sql, all_parameters)

    def executescript(self, sql: str) -> Cursor:
        """Runs several statements with a new cursor."""
        return self.cursor().executescript(sql)

    def commit(self) -> None:
        """Makes the open transaction durable."""
        self._check_open()
        if self.in_transaction:
            try:
                self._run("commit", [{"sql": "COMMIT"}])
            finally:
                self._forget_failure()

    def rollback(self) -> None:
        """Undoes the open transaction."""
        self._check_open()
        if self.in_transaction and self._failure is None:
            # If the server is out of reach, it rolls back by itself.
            with contextlib.suppress(OperationalError):
                self._run("rollback", [{"sql": "ROLLBACK"}])
        self._forget_failure()

    def close(self) -> None:
        """Rolls the open transaction back, and closes the connection for good."""
        if not self._is_closed:
            self.rollback()
        self._is_closed = True
        self._stream.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Commits, or rolls back after an exception. The connection stays open."""
        try:
            if kind is None:
                self.commit()
        finally:
            self.rollback()

    def _check_open(self) -> None:
        if self._is_closed:
            raise InterfaceError("the connection is closed")

    def _forget_failure(self) -> None:
        if self._failure is not None:
            self._failure, self.in_transaction = None, False

    def _begin_for(self, verb: str) -> str | None:
        """The statement that must begin a transaction before one with this verb."""
        if self.in_transaction or self._isolation_level is None or verb in _CONTROLS:
            return None
        if verb not in _QUERIES:
            return "BEGIN IMMEDIATE"
        return "BEGIN" if self._isolation_level == "SERIALIZABLE" else None

    def _run(self, verb: str, statements: list[Json], begin: str | None = None) -> list[Json]:
        """Runs statements until one fails, and returns their results."""
        first = [{"sql": begin}] if begin else []
        steps: list[Json] = [{"stmt": statement} for statement in first + statements]
        for before, step in enumerate(steps[1:]):
            step["condition"] = {"type": "ok", "step": before}
        is_inside = self.in_transaction or begin is not None
        may_commit = verb in ("commit", "end", "release") or not (is_inside or verb in (*_QUERIES, "begin"))
        result = self._request({"type": "batch", "batch": {"steps": steps}}, may_commit)["result"]
        for error in filter(None, result["step_errors"]):
            raise error_of(error["code"], error["message"])
        return list(result["step_results"][len(first) :])

    def _request(self, request: Json, may_commit: bool) -> Json:
        """Sends a request until it is answered, as long as that is safe."""
        self._check_open()
        if self._failure is not None:
            raise TransactionError(f"the transaction has ended; call rollback() ({self._failure})")
        pauses = iter(() if self.in_transaction else _PAUSES)
        while True:
            settings = self._settings.values() if self._stream.baton is None else ()
            restoring = [{"type": "execute", "stmt": {"sql": sql}} for sql in settings]
            try:
                *_, result, state = self._stream.send([*restoring, request, {"type": "get_autocommit"}])
            except Ended as ended:
                is_unknown = ended.code in (NO_ANSWER, "OUTCOME_UNKNOWN")
                is_passing = ended.code in _PASSING or (is_unknown and not may_commit)
                if not is_passing or (pause := next(pauses, None)) is None:
                    raise self._error_after(ended, is_unknown and may_commit) from None
                time.sleep(pause)
                continue
            finally:
                # A later statement must not commit alone, whatever has ended the stream.
                if self._stream.baton is None and self.in_transaction:
                    self._failure = self._failure or "a request was interrupted"
            self.in_transaction = not state["response"]["is_autocommit"]
            if result["type"] == "error":
                raise error_of(result["error"]["code"], result["error"]["message"])
            return dict(result["response"])

    def _error_after(self, ended: Ended, is_unknown: bool) -> Error:
        """Notes the end of the stream, and returns the exception for the program."""
        if self.in_transaction:
            self._failure = str(ended)
        if is_unknown:
            hint = "; the request may have committed" if ended.code == NO_ANSWER else ""
            return OutcomeUnknownError(f"{ended}{hint}")
        if ended.code in (*_PASSING, NO_ANSWER, "OUTCOME_UNKNOWN"):
            return TransactionError(str(ended))
        return error_of(ended.code, str(ended))

    def _note_setting(self, sql: str) -> None:
        words = [word.strip("'\"`[]") for word in _words(sql)]
        for name, sign in itertools.pairwise(words):
            is_ignored = name == "foreign_keys" and self.in_transaction
            if name in _SETTINGS and sign in ("=", "(") and not is_ignored:
                self._settings[name] = sql


connect = Connection


class Cursor:
    """Runs statements, and holds all rows of the last one."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.arraysize = 1
        self.description: list[Row] | None = None
        self.rowcount = -1
        self.lastrowid: int | None = None
        self._rows: Iterator[Row] = iter(())
        self._is_closed = False

    def execute(self, sql: str, parameters: Parameters = ()) -> Self:
        """Runs one statement."""
        connection, verb = self._begin(), _verb(sql)
        if connection._failure is not None and list(_words(sql)) in (
            ["rollback"],
            ["rollback", "transaction"],
        ):
            connection.rollback()
        elif verb:
            (result,) = connection._run(verb, [_statement(sql, parameters)], connection._begin_for(verb))
            self._take(result)
            if verb == "pragma":
                connection._note_setting(sql)
        return self

    def executemany(self, sql: str, all_parameters: Iterable[Parameters]) -> Self:
        """Runs a statement for each set of parameters. Without a transaction, it stores all or none."""
        connection, verb, count = self._begin(), _verb(sql), 0
        if verb in _CONTROLS or verb in _QUERIES:
            raise ProgrammingError("executemany() needs a statement that changes rows")
        commits = connection.isolation_level is None and not connection.in_transaction
        with connection if commits else contextlib.nullcontext():
            for statements in _chunks(sql, all_parameters):
                begin = None if connection.in_transaction else "BEGIN IMMEDIATE"
                count += sum(
                    result["affected_row_count"] for result in connection._run(verb, statements, begin)
                )
        self.rowcount = count
        return self

    def executescript(self, sql: str) -> Self:
        """Commits, then runs statements until one fails. Each commits alone, unless the script has `BEGIN`."""
        self._begin().commit()
        self.connection._request({"type": "sequence", "sql": sql}, may_commit=True)
        for statement in sql.split(";"):
            if _verb(statement) == "pragma":
                self.connection._note_setting(statement)
        return self

    def _begin(self) -> Connection:
        if self._is_closed:
            raise InterfaceError("the cursor is closed")
        self.description, self.rowcount, self._rows = None, -1, iter(())
        return self.connection

    def _take(self, result: Json) -> None:
        if result["last_insert_rowid"] is not None:
            self.rowcount, self.lastrowid = result["affected_row_count"], int(result["last_insert_rowid"])
        columns = result["cols"]
        self.description = [(it["name"], None, None, None, None, None, None) for it in columns] or None
        rows = [[decoded(value) for value in row] for row in result["rows"]]
        for at, column in enumerate(columns):
            declared = re.split("[ (]", column["decltype"] or "")[0].upper()
            if convert := self.connection.converters.get(declared):
                for row in (row for row in rows if row[at] is not None):
                    row[at] = convert(row[at] if isinstance(row[at], bytes) else str(row[at]).encode())
        self._rows = map(tuple, rows)

    def __iter__(self) -> Iterator[Row]:
        return self

    def __next__(self) -> Row:
        return next(self._rows)

    def fetchone(self) -> Row | None:
        """The next row, or None after the last."""
        return next(self._rows, None)

    def fetchmany(self, size: int | None = None) -> list[Row]:
        """The next rows, by default `arraysize` of them."""
        return list(itertools.islice(self._rows, self.arraysize if size is None else size))

    def fetchall(self) -> list[Row]:
        """All remaining rows."""
        return list(self._rows)

    def setinputsizes(self, sizes: Any) -> None:
        """Does nothing, as PEP 249 allows."""

    def setoutputsize(self, size: int, column: int | None = None) -> None:
        """Does nothing, as PEP 249 allows."""

    def close(self) -> None:
        """Drops the remaining rows."""
        self._is_closed, self._rows = True, iter(())


def _statement(sql: str, parameters: Parameters) -> Json:
    if not isinstance(parameters, Mapping):
        return {"sql": sql, "args": [encoded(value) for value in parameters]}
    # As in `sqlite3`, the mapping may have more names than the statement.
    tokens = [found[1] for found in _TOKEN.finditer(sql) if found[1]]
    names = {name for sign, name in itertools.pairwise(tokens) if sign in (":", "@", "$")}
    named = [{"name": name, "value": encoded(parameters[name])} for name in names if name in parameters]
    return {"sql": sql, "named_args": named}


def _chunks(sql: str, all_parameters: Iterable[Parameters]) -> Iterator[list[Json]]:
    """The statements of `executemany`, in pieces that each fit a request."""
    chunk: list[Json] = []
    size = 0
    for parameters in all_parameters:
        chunk.append(_statement(sql, parameters))
        size += len(repr(chunk[-1]))
        if len(chunk) == _MANY_ROWS or size > _MANY_BYTES:
            yield chunk
            chunk, size = [], 0
    if chunk:
        yield chunk
