"""The exceptions of both drivers. Each derives from its namesake in `sqlite3`."""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping
from typing import Any


class Warning(sqlite3.Warning):
    """PEP 249 requires this class. It is never raised."""


class Error(sqlite3.Error):
    """Any error of this package. It has SQLite's extended code if the server tells that."""

    sqlite_errorcode, sqlite_errorname = 1, "SQLITE_ERROR"


class InterfaceError(Error, sqlite3.InterfaceError):
    """The address is wrong, or a closed connection was used."""


class DatabaseError(Error, sqlite3.DatabaseError):
    """Any error of a statement or script."""


class DataError(DatabaseError, sqlite3.DataError):
    """A value or a result is too large."""

    sqlite_errorcode, sqlite_errorname = 18, "SQLITE_TOOBIG"


class OperationalError(DatabaseError, sqlite3.OperationalError):
    """The cluster is unavailable, refuses the token, or has no such database."""


class IntegrityError(DatabaseError, sqlite3.IntegrityError):
    """A constraint does not hold."""

    sqlite_errorcode, sqlite_errorname = 19, "SQLITE_CONSTRAINT"


class InternalError(DatabaseError, sqlite3.InternalError):
    """The database is damaged, or the script crashed SQLite."""


class ProgrammingError(DatabaseError, sqlite3.ProgrammingError):
    """SQLite refuses the script or its parameters."""


class NotSupportedError(DatabaseError, sqlite3.NotSupportedError):
    """A server cannot do this."""


# Tracebacks and pickles use the public names.
for _public in (
    Warning, Error, InterfaceError, DatabaseError, DataError, OperationalError, IntegrityError, InternalError,
    ProgrammingError, NotSupportedError,
):  # fmt: skip
    _public.__module__ = "tako_sql"


class TransactionError(OperationalError):
    """The transaction was rolled back, and stored nothing. Running it again is safe."""


class OutcomeUnknownError(OperationalError):
    """A commit may have happened. Look at the data before you run it again."""


# Programs for this package catch the first base of the next four, and programs for `sqlite3` the second.


class ClosedError(InterfaceError, ProgrammingError):
    """A closed connection or cursor was used."""


class IntegerError(DataError, OverflowError):
    """An integer does not fit 64 bits."""


class NulError(ProgrammingError, ValueError):
    """SQL has the character NUL."""


class OptionError(InterfaceError, ValueError):
    """An option has a value that does not exist."""


#: These match the classes of `sqlite3`. All other codes give an `OperationalError`.
_CLASSES: dict[str, type[Error]] = {
    "SQLITE_CONSTRAINT": IntegrityError,
    "SQLITE_MISMATCH": IntegrityError,
    "SQLITE_TOOBIG": DataError,
    "SQLITE_CORRUPT": DatabaseError,
    "ARGS_INVALID": ProgrammingError,
    "SQL_MANY_STATEMENTS": ProgrammingError,
    "INVALID_REQUEST": ProgrammingError,
    "SQLITE_BUSY": TransactionError,
    "TRANSACTION_TIMEOUT": TransactionError,
    "TRANSACTION_LOST": TransactionError,
    "STREAM_EXPIRED": TransactionError,
    "OUTCOME_UNKNOWN": OutcomeUnknownError,
}
#: Programs look for these words of `sqlite3`.
_WORDS = {"SQL_MANY_STATEMENTS": "You can only execute one statement at a time."}
#: For errors without an extended code, where the class does not tell the number.
_NUMBERS = {"SQLITE_BUSY": 5, "SQLITE_READONLY": 8, "SQLITE_CORRUPT": 11, "SQLITE_MISMATCH": 20}


def error_of(answer: Mapping[str, Any]) -> Error:
    """The exception for an error of Hrana."""
    code = answer["code"]
    error = _CLASSES.get(code, OperationalError)(_WORDS.get(code) or answer.get("message", ""))
    if answer.get("raw_code") and answer.get("extended_code"):
        error.sqlite_errorcode, error.sqlite_errorname = answer["raw_code"], answer["extended_code"]
    elif code in _NUMBERS:
        error.sqlite_errorcode, error.sqlite_errorname = _NUMBERS[code], code
    return error
