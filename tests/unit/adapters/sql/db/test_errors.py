"""Test the translation of the database drivers' errors."""

import sqlite3

import psycopg
import pytest
from sqlalchemy import exc

from oah.adapters.sql.db.errors import translate_sql_error
from oah.errors import Broken, Conflict, InvalidRequest, Unavailable


@pytest.mark.parametrize(
    ("foreign", "translated"),
    [
        (psycopg.errors.UndefinedTable("relation does not exist"), Unavailable),
        (psycopg.errors.UniqueViolation("x"), Conflict),
        (psycopg.errors.StringDataRightTruncation("x"), InvalidRequest),
        (psycopg.errors.DeadlockDetected("x"), Unavailable),
        (psycopg.errors.LockNotAvailable("x"), Unavailable),
        (psycopg.errors.AdminShutdown("x"), Unavailable),
        (psycopg.errors.SyntaxError("x"), Broken),
        (psycopg.errors.InFailedSqlTransaction("x"), Broken),
        (psycopg.errors.IdleInTransactionSessionTimeout("x"), Unavailable),
        (psycopg.errors.ReadOnlySqlTransaction("x"), Unavailable),
        (psycopg.errors.FeatureNotSupported("cached plan must not change result type"), Unavailable),
        (psycopg.InterfaceError("closed"), Unavailable),
        (sqlite3.OperationalError("database is locked"), Unavailable),
        (sqlite3.OperationalError("no such table: runs"), Unavailable),
        (sqlite3.OperationalError('near "x": syntax error'), Broken),
        (sqlite3.IntegrityError("UNIQUE"), Conflict),
        (sqlite3.DatabaseError("file is not a database"), Broken),
        (exc.TimeoutError("pool"), Unavailable),
        (exc.ArgumentError("x"), Broken),
        (exc.OperationalError("x", None, sqlite3.OperationalError("database is locked")), Unavailable),
    ],
)
def test_driver_errors_are_translated(foreign: Exception, translated: type[Exception]) -> None:
    assert type(translate_sql_error(foreign)) is translated


def test_non_database_errors_pass_through() -> None:
    error = ValueError("x")
    assert translate_sql_error(error) is error
    translated = Conflict("x")
    assert translate_sql_error(translated) is translated
