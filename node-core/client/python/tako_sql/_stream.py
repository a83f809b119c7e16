"""One stream of Hrana over HTTP: sends requests with the last baton, and converts values and errors."""

from __future__ import annotations

import base64
import datetime
import decimal
import http.client
import json
import math
import numbers
import os
import selectors
import ssl
import urllib.parse
import uuid
import weakref
from typing import Any

import tako_sql

Json = dict[str, Any]


class TransactionError(tako_sql.OperationalError):
    """The transaction was rolled back, and stored nothing. Running it again is safe."""


class OutcomeUnknownError(tako_sql.OperationalError):
    """A commit may have happened. Look at the data before you run it again."""


class Ended(Exception):
    """The stream has ended. `code` is the server's, or `NO_ANSWER` or `NOT_SENT`."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


NO_ANSWER, NOT_SENT = "NO_ANSWER", "NOT_SENT"
#: These match the classes of `sqlite3`. All other codes give an `OperationalError`.
_ERRORS: dict[str, type[tako_sql.Error]] = {
    "SQLITE_CONSTRAINT": tako_sql.IntegrityError,
    "SQLITE_MISMATCH": tako_sql.IntegrityError,
    "SQLITE_TOOBIG": tako_sql.DataError,
    "SQLITE_CORRUPT": tako_sql.DatabaseError,
    "ARGS_INVALID": tako_sql.ProgrammingError,
    "SQL_MANY_STATEMENTS": tako_sql.ProgrammingError,
    "INVALID_REQUEST": tako_sql.ProgrammingError,
    "SQLITE_BUSY": TransactionError,
    "TRANSACTION_TIMEOUT": TransactionError,
    "TRANSACTION_LOST": TransactionError,
    "STREAM_EXPIRED": TransactionError,
    "OUTCOME_UNKNOWN": OutcomeUnknownError,
}


def error_of(code: str, message: str) -> tako_sql.Error:
    """The exception for one of the server's codes."""
    return _ERRORS.get(code, tako_sql.OperationalError)(message)


class Stream:
    """See the module. After `Ended`, the next request begins a new stream."""

    def __init__(self, url: str, token: str | None, cafile: str | None, timeout: float) -> None:
        address = urllib.parse.urlsplit(url if "://" in url else f"http://{url}")
        if address.scheme not in ("http", "https"):
            raise tako_sql.InterfaceError(f"{url} is no HTTP address; begin it with http:// or https://")
        path = urllib.parse.quote(address.path.strip("/"), safe="/%")
        self._base, _, self._name = path.partition("db/")
        if not self._name:
            raise tako_sql.InterfaceError(f"{url} names no database; use http://HOST:PORT/db/NAME/")
        self._http: http.client.HTTPConnection
        if address.scheme == "https":
            context = ssl.create_default_context(cafile=cafile)
            self._http = http.client.HTTPSConnection(address.netloc, timeout=timeout, context=context)
        else:
            self._http = http.client.HTTPConnection(address.netloc, timeout=timeout)
        token = token or os.environ.get("TAKO_TOKEN")
        self._headers = {"Authorization": f"Bearer {token.strip()}"} if token else {}
        self.baton: str | None = None
        # Programs for `sqlite3` seldom close their connections.
        weakref.finalize(self, self._http.close)

    def send(self, requests: list[Json]) -> list[Json]:
        """The result of each request."""
        text = json.dumps(
            {"baton": self.baton, "requests": requests}, ensure_ascii=False, separators=(",", ":")
        )
        # JSON has no infinity. Within a text, these quotes would be escaped.
        for sign in ("", "-"):
            text = text.replace(f'"float","value":{sign}Infinity', f'"float","value":{sign}9e999')
        body = text.encode()
        self.baton = None
        status, answer = self._exchange("POST", f"/{self._base}db/{self._name}/v3/pipeline", body)
        if status == 200 and "results" in answer:
            self.baton = answer["baton"]
            return list(answer["results"])
        if "code" in answer:
            raise Ended(answer["code"], answer.get("message", ""))
        if status == 404 or "detail" in answer:
            raise Ended(
                "REFUSED", answer.get("detail", "the server has no /db/; it needs a newer release of Tako")
            )
        raise Ended(NO_ANSWER, f"the answer ({status}) is not Tako's")

    def delete_database(self) -> None:
        """Deletes the segment, if there is one."""
        status, answer = self._exchange("DELETE", f"/{self._base}segments/{self._name}", b"")
        if status >= 300 and status != 404:
            raise tako_sql.OperationalError(answer.get("detail", f"status {status}"))

    def close(self) -> None:
        """Closes the socket."""
        self._http.close()

    def _exchange(self, method: str, path: str, body: bytes) -> tuple[int, Json]:
        server = f"{self._http.host}:{self._http.port}"
        try:
            self._connect()
        except OSError as error:
            self._http.close()
            raise Ended(NOT_SENT, f"cannot connect to {server}: {error}") from None
        try:
            self._http.request(method, path, body, {"Content-Type": "application/json", **self._headers})
            response = self._http.getresponse()
            text = response.read()
        except (OSError, http.client.HTTPException) as error:
            self._http.close()
            raise Ended(NO_ANSWER, f"no whole answer from {server}: {error!r}") from None
        except BaseException:
            # Such as Ctrl-C. The next request would read this one's answer.
            self._http.close()
            raise
        try:
            answer = json.loads(text)
        except ValueError:
            answer = None
        return response.status, answer if isinstance(answer, dict) else {}

    def _connect(self) -> None:
        """Replaces a socket that the server has closed. A write on it would have an unknown outcome."""
        if self._http.sock is not None:
            with selectors.DefaultSelector() as selector:
                selector.register(self._http.sock, selectors.EVENT_READ)
                if not selector.select(0):
                    return
            self._http.close()
        self._http.connect()


def encoded(value: Any) -> Json:
    """A parameter as Hrana's value. Dates become ISO 8601, and NaN becomes NULL, as in SQLite."""
    if isinstance(value, str):
        return {"type": "text", "value": value}
    if isinstance(value, (int, numbers.Integral)):
        if not -(2**63) <= int(value) < 2**63:
            raise tako_sql.DataError(f"{value} does not fit 64 bits; pass it as text")
        return {"type": "integer", "value": str(int(value))}
    if isinstance(value, numbers.Real) and not math.isnan(value):
        return {"type": "float", "value": float(value)}
    if value is None or isinstance(value, numbers.Real):
        return {"type": "null"}
    if isinstance(value, (bytes, bytearray, memoryview)):
        return {"type": "blob", "base64": base64.b64encode(value).decode()}
    if isinstance(value, (datetime.date, datetime.time, decimal.Decimal, uuid.UUID)):
        return {"type": "text", "value": str(value)}
    kind = type(value).__name__
    raise tako_sql.ProgrammingError(f"a parameter is a {kind}; pass a number, text, bytes or a date")


def decoded(value: Json) -> Any:
    """A value of a row."""
    match value["type"]:
        case "integer":
            return int(value["value"])
        case "float":
            return float(value["value"])
        case "blob":
            # The server leaves the padding out.
            return base64.b64decode(value["base64"] + "==")
    return value.get("value")
