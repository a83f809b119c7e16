"""Django's backend for SQLite, with `tako_sql.db` in the place of `sqlite3`."""

from __future__ import annotations

import urllib.parse
from collections.abc import Iterable, Mapping
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db.backends.base.client import BaseDatabaseClient
from django.db.backends.sqlite3 import base, features

from tako_sql import db
from tako_sql.django.creation import DatabaseCreation
from tako_sql.django.operations import DatabaseOperations

_OPTIONS = ("tls", "cafile", "timeout", "transaction_mode", "init_command")


def _address(settings: Mapping[str, Any]) -> str:
    options = settings["OPTIONS"]
    scheme = "https" if options.get("tls", "cafile" in options) else "http"
    host = settings["HOST"] or "localhost"
    if "/" in host or host.count(":") == 1:
        raise ImproperlyConfigured("HOST must be only a name or an IP address; give PORT, and tls in OPTIONS")
    return f"{scheme}://{f'[{host}]' if ':' in host else host}:{settings['PORT'] or 8080}"


class Cursor(base.SQLiteCursorWrapper, db.Cursor):  # type: ignore[misc,override]
    """Takes Django's `%s` and `%(name)s` for parameters."""


class DatabaseFeatures(features.DatabaseFeatures):
    """The server's SQLite counts here, not that of this Python."""

    max_query_params = 32766
    can_alter_table_drop_column = True
    can_return_columns_from_insert = True
    supports_aggregate_order_by_clause = True
    supports_json_field = True
    supports_uuid7_function = True
    test_db_allows_multiple_connections = True


class DatabaseClient(BaseDatabaseClient):
    """`manage.py dbshell` starts `tako sql`."""

    executable_name = "tako"

    @classmethod
    def settings_to_cmd_args_env(
        cls, settings_dict: dict[str, Any], parameters: Iterable[str]
    ) -> tuple[list[str], dict[str, str] | None]:
        command = [cls.executable_name, "sql", "--url", _address(settings_dict), "-w", settings_dict["NAME"]]
        if (cafile := settings_dict["OPTIONS"].get("cafile")) and settings_dict["OPTIONS"].get("tls", True):
            command += ["--tls", str(cafile)]
        token = settings_dict["PASSWORD"]
        return [*command, *parameters], {"TAKO_TOKEN": token} if token else None


class DatabaseWrapper(base.DatabaseWrapper):
    """`NAME` is the database, `HOST` and `PORT` are those of a node or proxy, and `PASSWORD` is the token."""

    display_name = "Tako"
    Database = db
    client_class = DatabaseClient  # type: ignore[assignment]
    creation_class = DatabaseCreation  # type: ignore[assignment]
    features_class = DatabaseFeatures
    ops_class = DatabaseOperations
    # Without these operators, Django asks `regex_lookup`.
    operators = {  # noqa: RUF012
        name: sql for name, sql in base.DatabaseWrapper.operators.items() if name not in ("regex", "iregex")
    }

    def get_connection_params(self) -> dict[str, Any]:
        settings, options = self.settings_dict, self.settings_dict["OPTIONS"]
        if not isinstance(settings["NAME"], str) or not settings["NAME"]:
            raise ImproperlyConfigured("NAME must be the name of a database in Tako, such as 'shop'")
        if unknown := options.keys() - _OPTIONS:
            raise ImproperlyConfigured(f"{min(unknown)} is no option of Tako; use {', '.join(_OPTIONS)}")
        # This checks and sets `transaction_mode`.
        super().get_connection_params()
        # A deferred transaction fails if it reads, another one commits, and then it writes.
        self.transaction_mode: str = self.transaction_mode or "IMMEDIATE"
        return {
            "url": f"{_address(settings)}/db/{urllib.parse.quote(settings['NAME'], safe='')}/",
            "token": settings["PASSWORD"],
            **{name: options[name] for name in ("cafile", "timeout") if name in options},
        }

    def get_new_connection(self, conn_params: dict[str, Any]) -> Any:
        # Django has registered its converters for dates and booleans with `sqlite3`.
        detect_types = db.PARSE_DECLTYPES | db.PARSE_COLNAMES
        connection = db.connect(
            **conn_params, foreign_keys=True, detect_types=detect_types, isolation_level=""
        )
        if command := self.settings_dict["OPTIONS"].get("init_command"):
            connection.executescript(command)
        return connection

    def create_cursor(self, name: str | None = None) -> Any:
        return Cursor(self.connection)

    def is_usable(self) -> bool:
        """A connection outlasts restarts of the cluster, so only `close` ends it."""
        return not self.connection._is_closed

    def is_in_memory_db(self) -> bool:
        return False
