"""Tests for converting text, timestamps and driver errors at the database boundary."""

from __future__ import annotations

import sqlite3
from datetime import UTC, datetime, timedelta, timezone

import psycopg
import pytest
from hypothesis import given
from hypothesis import strategies as st
from sqlalchemy import exc

from oah.adapters.sql.columns import from_us, to_us
from oah.adapters.sql.db.errors import translate_sql_error
from oah.adapters.sql.db.statements import remaining_hold_time
from oah.adapters.sql.db.text import encode_json, is_storable, require_storable, sanitize_text
from oah.errors import Broken, Conflict, InvalidRequest, Unavailable

any_text = st.text(alphabet=st.characters(codec=None))
"""Arbitrary text, including surrogates."""


@given(any_text)
def test_cleaning_yields_valid_text_and_preserves_valid_input(text: str) -> None:
    assert is_storable(sanitize_text(text))
    if is_storable(text):
        assert sanitize_text(text) == text


def test_cleaning_replaces_only_unstorable_characters() -> None:
    assert sanitize_text("a\0b") == "a\ufffdb"
    assert sanitize_text("x\ud83d\ude00y") == "x\U0001f600y", "a pair of surrogates is one character"
    assert "\ufffd" in sanitize_text("\udcff")


def test_unstorable_input_error_names_field() -> None:
    with pytest.raises(InvalidRequest, match="title"):
        require_storable(input="fine", title="\0")
    with pytest.raises(InvalidRequest, match="metadata"):
        encode_json("metadata", {"a": ["\ud800"]})
    with pytest.raises(InvalidRequest, match="metadata"):
        encode_json("metadata", {"a": object()})
    assert encode_json("metadata", {}) == "{}"
    assert encode_json("metadata", {"backslash": "\\u0000 spelled out"})


@given(st.datetimes(datetime(1900, 1, 1), datetime(9000, 1, 1), timezones=st.just(UTC)))
def test_timestamps_round_trip_with_microseconds(timestamp: datetime) -> None:
    assert from_us(to_us(timestamp)) == timestamp
    assert to_us(timestamp.astimezone(timezone(timedelta(hours=5)))) == to_us(timestamp)


def test_remaining_hold_time_uses_latest_expiry() -> None:
    assert remaining_hold_time({}, 0) is None
    assert remaining_hold_time({"paused": None, "backoff": 5}, 0) is None
    assert remaining_hold_time({"backoff": 3, "paused": 5}, 1) == timedelta(microseconds=4)
    assert remaining_hold_time({"backoff": 3}, 9) == timedelta(0)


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
