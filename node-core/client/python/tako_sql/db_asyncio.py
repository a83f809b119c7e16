"""Lets SQLAlchemy's `create_async_engine` use `sqlite+tako://`. Each connection has a thread for its requests.

The threads of a shared pool could all wait for the write lock, while its holder waits for a thread.
"""

# mypy: allow-untyped-calls
from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import functools
import os
from collections.abc import Callable
from typing import Any

from sqlalchemy import pool
from sqlalchemy.dialects.sqlite.base import SQLiteExecutionContext
from sqlalchemy.engine import URL, AdaptedConnection
from sqlalchemy.util import await_only

from tako_sql import db, db_dialect


class _Connection(AdaptedConnection):
    """Acts like `db.Connection`, but lets the event loop run while it waits."""

    def __init__(self, connection: db.Connection) -> None:
        vars(self).update(_driver=connection, _threads={})
        object.__setattr__(self, "_connection", connection)

    def _submit(self, call: Callable[[], Any]) -> concurrent.futures.Future[Any]:
        # A fork leaves the parent's thread behind.
        if os.getpid() not in self._threads:
            self._threads[os.getpid()] = concurrent.futures.ThreadPoolExecutor(1, "tako_sql")
        future: concurrent.futures.Future[Any] = self._threads[os.getpid()].submit(call)
        return future

    def wait_for(self, function: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        """Calls a function in the thread. It runs even if the task is cancelled: it may be a rollback."""
        future = asyncio.wrap_future(self._submit(functools.partial(function, *arguments, **options)))
        return await_only(asyncio.shield(future))

    def __getattr__(self, name: str) -> Any:
        if name == "total_changes":
            return self.wait_for(getattr, self._driver, name)
        found = getattr(self._driver, name)
        return functools.partial(self.wait_for, found) if hasattr(found, "__self__") else found

    def __setattr__(self, name: str, value: Any) -> None:
        self.wait_for(setattr, self._driver, name, value)

    def cursor(self) -> _Cursor:
        return _Cursor(self, self._driver.cursor())

    def execute(self, sql: str, parameters: Any = ()) -> _Cursor:
        return self.cursor().execute(sql, parameters)

    def close(self) -> None:
        if not self._driver._is_closed:
            try:
                self.wait_for(self._driver.close)
            finally:
                self._threads.pop(os.getpid()).shutdown(wait=False)

    def terminate(self) -> None:
        """Rolls back and closes after the running request, without waiting for it."""
        # While Python ends, no thread takes work.
        with contextlib.suppress(RuntimeError):
            self._submit(self._driver.rollback)
            self._submit(self._driver.close)
            self._threads.pop(os.getpid()).shutdown(wait=False)


class _Cursor:
    """Acts like `db.Cursor`. That holds all rows, so only its statements need the thread."""

    def __init__(self, connection: _Connection, cursor: db.Cursor) -> None:
        self._connection, self._cursor = connection, cursor

    def __getattr__(self, name: str) -> Any:
        return getattr(self._cursor, name)

    def __iter__(self) -> Any:
        return self._cursor

    def execute(self, sql: str, parameters: Any = ()) -> _Cursor:
        self._connection.wait_for(self._cursor.execute, sql, parameters)
        return self

    def executemany(self, sql: str, all_parameters: Any) -> _Cursor:
        self._connection.wait_for(self._cursor.executemany, sql, all_parameters)
        return self

    def executescript(self, sql: str) -> _Cursor:
        self._connection.wait_for(self._cursor.executescript, sql)
        return self

    async def _async_soft_close(self) -> None:
        """SQLAlchemy calls this when it leaves the event loop with a result. Nothing is open on the server."""


class _ExecutionContext(SQLiteExecutionContext):
    def create_server_side_cursor(self) -> Any:
        """`stream()` needs this. The cursor still holds all rows."""
        return self.create_default_cursor()


class TakoDialect(db_dialect.TakoDialect):
    """See the module."""

    is_async = True
    has_terminate = True
    supports_statement_cache = True
    supports_server_side_cursors = True
    execution_ctx_cls = _ExecutionContext

    @classmethod
    def get_pool_class(cls, url: URL) -> type[pool.Pool]:
        return pool.AsyncAdaptedQueuePool

    def connect(self, *arguments: Any, **options: Any) -> Any:
        return _Connection(db.connect(*arguments, **{**options, "check_same_thread": False}))

    def get_driver_connection(self, connection: Any) -> Any:
        return connection.driver_connection

    def do_terminate(self, dbapi_connection: Any) -> None:
        dbapi_connection.terminate()
