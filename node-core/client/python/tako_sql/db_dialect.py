"""SQLAlchemy's dialect for `sqlite+tako://:TOKEN@HOST:PORT/NAME`: SQLite's SQL over `tako_sql.db`."""

# mypy: allow-untyped-calls
from __future__ import annotations

import os
import urllib.parse
import warnings
from typing import Any

from sqlalchemy import exc
from sqlalchemy.dialects.sqlite.base import SQLiteDialect
from sqlalchemy.engine import URL
from sqlalchemy.engine.interfaces import IsolationLevel
from sqlalchemy.util import asbool

from tako_sql import db

_OPTIONS: dict[str, Any] = {
    "tls": asbool,
    "cafile": str,
    "timeout": float,
    "foreign_keys": asbool,
    "check_same_thread": asbool,
    "detect_types": int,
    "cached_statements": int,
}


class TakoDialect(SQLiteDialect):
    """Options of the URL are `tls`, and some of `db.connect`."""

    driver = "tako"
    supports_statement_cache = True
    returns_native_bytes = True

    @classmethod
    def import_dbapi(cls) -> Any:
        return db

    @classmethod
    def get_async_dialect_cls(cls, url: URL) -> type[TakoDialect]:
        from tako_sql import db_asyncio

        return db_asyncio.TakoDialect

    def create_connect_args(self, url: URL) -> tuple[list[Any], dict[str, Any]]:
        if not url.database or not url.query.keys() <= _OPTIONS.keys():
            raise exc.ArgumentError(
                f"use sqlite+tako://HOST:PORT/NAME, with the options {', '.join(_OPTIONS)}"
            )
        if url.username and url.password is None and "TAKO_TOKEN" not in os.environ:
            cure = "a token needs a colon before it: sqlite+tako://:TOKEN@HOST"
            warnings.warn(f"Tako ignores a user's name; {cure}", stacklevel=2)
        options = {name: _OPTIONS[name](value) for name, value in url.query.items()}
        scheme = "https" if options.pop("tls", "cafile" in options) else "http"
        address = URL.create(scheme, host=url.host or "localhost", port=url.port or 8080)
        name = urllib.parse.quote(url.database, safe="")
        return [f"{address}/db/{name}/"], {"token": url.password, **options}

    def _get_server_version_info(self, connection: Any) -> tuple[int, ...]:
        return db.sqlite_version_info

    def get_isolation_level_values(self, dbapi_connection: Any) -> list[IsolationLevel]:
        return ["READ COMMITTED", "SERIALIZABLE", "AUTOCOMMIT"]

    def get_isolation_level(self, dbapi_connection: Any) -> IsolationLevel:
        if dbapi_connection.isolation_level is None:
            return "AUTOCOMMIT"
        return "SERIALIZABLE" if dbapi_connection.isolation_level == "SERIALIZABLE" else "READ COMMITTED"

    def set_isolation_level(self, dbapi_connection: Any, level: IsolationLevel) -> None:
        dbapi_connection.isolation_level = None if level == "AUTOCOMMIT" else level

    def detect_autocommit_setting(self, dbapi_conn: Any) -> bool:
        return dbapi_conn.isolation_level is None

    def is_disconnect(self, e: Any, connection: Any, cursor: Any) -> bool:
        return isinstance(e, db.InterfaceError) and "closed database" in str(e)

    def do_savepoint(self, connection: Any, name: str) -> None:
        # SQLAlchemy's transaction has begun, so the release of its first savepoint must not commit.
        driver = connection.connection.dbapi_connection
        if not driver.in_transaction and driver.isolation_level is not None and driver.autocommit is not True:
            connection.exec_driver_sql("BEGIN IMMEDIATE")
        super().do_savepoint(connection, name)

    def get_table_names(self, connection: Any, schema: str | None = None, *more: Any, **options: Any) -> Any:
        # Scripts with an `Idempotency-Key` make this table. Alembic would propose to drop it.
        names = super().get_table_names(connection, schema, *more, **options)
        return [name for name in names if name != "tako_requests"]
