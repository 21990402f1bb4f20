"""Translate database exceptions into OAH errors, classified by how the caller should respond."""

import sqlite3
import sys
from collections.abc import Generator
from contextlib import contextmanager

from sqlalchemy import exc
lazy import psycopg

from oah.errors import Broken, Conflict, InvalidRequest, OahError, Unavailable

DEADLOCK_DETECTED = "40P01"
LOCK_NOT_AVAILABLE = "55P03"
NOT_MIGRATED = "the database schema is missing or out of date"
MIGRATE_HINT = "run `oah db upgrade`"


def translate_sql_error(error: BaseException) -> BaseException:
    """Return the OAH error for a database exception. Other exceptions are returned unchanged."""
    if isinstance(error, exc.DBAPIError) and error.orig is not None:
        return translate_sql_error(error.orig)
    # psycopg is large, so it is loaded only for a PostgreSQL URL.
    if (driver := sys.modules.get("psycopg")) and isinstance(error, driver.Error):
        return _from_postgres(error)
    if isinstance(error, sqlite3.Error):
        return _from_sqlite(error)
    if isinstance(error, UnicodeEncodeError):
        return InvalidRequest(f"the text cannot be stored: {error.reason}")
    if isinstance(error, exc.TimeoutError):
        return Unavailable(f"no free database connection: {error}")
    if isinstance(error, exc.SQLAlchemyError):
        return Broken(f"{type(error).__name__}: {error}")
    return error


def _from_postgres(error: BaseException) -> OahError:
    # Transient errors that psycopg classifies as internal.
    ended_by_server = (
        psycopg.errors.IdleInTransactionSessionTimeout
        | psycopg.errors.TransactionTimeout
        | psycopg.errors.ReadOnlySqlTransaction
    )
    message = f"PostgreSQL: {type(error).__name__}: {error}".strip()
    if isinstance(error, psycopg.errors.UndefinedTable | psycopg.errors.UndefinedColumn):
        return Unavailable(f"{NOT_MIGRATED}: {message}", code="not_migrated", hint=MIGRATE_HINT)
    if (
        isinstance(error, psycopg.DataError | psycopg.errors.ProgramLimitExceeded)
        or "number of parameters must be between" in message
    ):
        return InvalidRequest(message)
    if isinstance(error, psycopg.IntegrityError):
        return Conflict(message)
    if isinstance(error, psycopg.OperationalError | psycopg.InterfaceError | ended_by_server):
        return Unavailable(message)
    if isinstance(error, psycopg.errors.FeatureNotSupported) and "cached plan" in message:
        return Unavailable(message)  # the schema changed under a prepared statement
    hints: dict[type[BaseException], str] = {
        psycopg.errors.DuplicateTable: (
            "give OAH its own schema: run `CREATE SCHEMA oah`, and add ?options=-csearch_path%3Doah to the database URL"
        ),
        psycopg.errors.InvalidSchemaName: (
            "search_path names no schema that OAH's role may use: create it with `CREATE SCHEMA`. "
            "If pg_dump or pg_restore ran through a pooler, restart the pooler"
        ),
        psycopg.errors.InsufficientPrivilege: "OAH's role must own its database or schema, and its tables",
    }
    return Broken(message, hint=hints.get(type(error)))


def _from_sqlite(error: sqlite3.Error) -> OahError:
    message = f"SQLite: {type(error).__name__}: {error}"
    if isinstance(error, sqlite3.IntegrityError):
        return Conflict(message)
    if isinstance(error, sqlite3.DataError | OverflowError) or "too many SQL variables" in message:
        return InvalidRequest(message)
    if isinstance(error, sqlite3.OperationalError):
        if "no such table" in message or "no such column" in message or "has no column" in message:
            return Unavailable(f"{NOT_MIGRATED}: {message}", code="not_migrated", hint=MIGRATE_HINT)
        return Broken(message) if "syntax error" in message else Unavailable(message)
    return Broken(message)


def is_lock_conflict(error: OahError) -> bool:
    """Return whether a translated error was a PostgreSQL deadlock or lock timeout."""
    cause = error.__cause__
    original = cause.orig if isinstance(cause, exc.DBAPIError) else cause
    return getattr(original, "sqlstate", None) in (DEADLOCK_DETECTED, LOCK_NOT_AVAILABLE)


@contextmanager
def translate_sql_errors() -> Generator[None]:
    """Re-raise database exceptions from the block as OAH errors."""
    try:
        yield
    except Exception as error:
        mapped = translate_sql_error(error)
        if mapped is error:
            raise
        raise mapped from error
