"""Test the pipelined execution of hot-path statements on a real PostgreSQL server."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime

import psycopg
import pytest

from oah.adapters.sql.db.statements import ClaimRow
from oah.adapters.sql.postgres.connections import STALE_AFTER_SECONDS
from oah.adapters.sql.postgres.database import PostgresDatabase
from oah.adapters.sql.store import open_store
from oah.errors import Conflict, InDoubt, InvalidRequest, Unavailable
from tests.support import eventually
from tests.support.harnesses.store_driver import StoreDriver

INSERT = "INSERT INTO numbers VALUES (%(n)s)"
SELECT = "SELECT n FROM numbers ORDER BY n"
OAH_BACKENDS = "FROM pg_stat_activity WHERE application_name = 'oah' AND datname = current_database()"


@pytest.fixture
def admin(postgres_fresh_url):
    with psycopg.connect(postgres_fresh_url, autocommit=True) as connection:
        connection.execute("CREATE TABLE numbers (n int PRIMARY KEY)")
        yield connection


@pytest.fixture
def database(postgres_fresh_url, admin):
    with closing(PostgresDatabase(postgres_fresh_url, pool=2)) as database:
        yield database


def insert(database, *numbers):
    with database.hot() as sql:
        for number in numbers:
            sql._cursor.defer(INSERT, {"n": number})


def fetch(database, statement=SELECT, **arguments):
    with database.lookup() as sql:
        return sql._cursor.fetch(statement, arguments)


def test_arrays_keep_their_values(database):
    now = datetime.now(UTC)
    columns = {"t": ["", None, 'a"\\'], "i": [1, -2, 3], "b": [True, False, None], "at": [now] * 3, "no": [None] * 3}
    arrays = "%(t)s::text[], %(i)s::int[], %(b)s::bool[], %(at)s::timestamptz[], %(no)s::int[]"
    assert fetch(database, f"SELECT * FROM unnest({arrays})", **columns) == list(zip(*columns.values(), strict=True))


def test_large_statements_do_not_block_each_other(database):
    text = "ü" * 4_000_000
    with database.hot() as sql:
        results = [sql._cursor.defer("SELECT %(t)s::text", {"t": text}) for _ in range(3)]
    assert [rows() for rows in results] == [[(text,)]] * 3


def test_nul_is_rejected_instead_of_cutting_the_value(database):
    for value in ("a\0b", ["a\0b"]):
        with pytest.raises(InvalidRequest, match="NUL"):
            fetch(database, "SELECT %(t)s::text", t=value)
    assert fetch(database) == []


def test_error_in_a_statement_sent_with_the_commit_rolls_back(database):
    with pytest.raises(Conflict), database.hot() as sql:
        sql._cursor.fetch(INSERT, {"n": 1})
        sql._cursor.defer(INSERT, {"n": 1})
        sql._cursor.defer(SELECT)  # The server skips its preparation.
    insert(database, 2)
    assert fetch(database) == [(2,)]


def test_write_on_stale_connections_is_applied_once(database, admin):
    with database.hot() as sql:  # Open both connections.
        sql._cursor.fetch(INSERT, {"n": 1})
        insert(database, 2)
    admin.execute(f"SELECT pg_terminate_backend(pid) {OAH_BACKENDS}")
    eventually(lambda: not admin.execute(f"SELECT pid {OAH_BACKENDS}").fetchall())
    insert(database, 3)
    assert fetch(database) == [(1,), (2,), (3,)]


def test_disconnect_in_the_first_statements_is_not_in_doubt(database):
    insert(database, 1)
    with pytest.raises(Unavailable) as failure, database.hot() as sql:
        sql._cursor.defer(INSERT, {"n": 2})
        sql._cursor.defer("SELECT pg_terminate_backend(pg_backend_pid())")
    assert not isinstance(failure.value, InDoubt)
    assert fetch(database) == [(1,)]


def test_statement_is_prepared_again_after_its_columns_change(database, admin):
    insert(database, 1)
    assert fetch(database) == [(1,)]
    admin.execute("ALTER TABLE numbers ALTER n TYPE text")
    with pytest.raises(Unavailable):
        fetch(database)
    assert fetch(database) == [("1",)]


def test_large_batch_behind_a_lock_does_not_count_as_a_stale_connection(database, admin):
    def write():
        with database.hot() as sql:
            sql._cursor.defer("SELECT pg_advisory_xact_lock(1)")
            return sql._cursor.fetch("SELECT pg_backend_pid() WHERE %(t)s <> ''", {"t": "x" * 4_000_000})

    backend = write()
    admin.execute("SELECT pg_advisory_lock(1)")
    overdue = (
        "SELECT 1 FROM pg_stat_activity WHERE pid = %s AND wait_event_type = 'Lock'"
        f" AND query_start < now() - interval '{STALE_AFTER_SECONDS + 0.5} s'"
    )
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(write)
        eventually(lambda: admin.execute(overdue, backend[0]).fetchall(), within=30)
        admin.execute("SELECT pg_advisory_unlock(1)")
        assert waiting.result(30) == backend


def test_batch_with_a_claim_to_check_writes_no_counter_before_the_check(database, postgres_fresh_url, admin):
    with closing(open_store(postgres_fresh_url)) as store:
        driver = StoreDriver(store, postgres_fresh_url)
        for name in ("local", "moved"):
            driver.session(name)
            driver.submit(name)
    admin.execute("UPDATE sessions SET home = jsonb_build_object('place', 'there') WHERE id = 'moved'")
    claims = [ClaimRow(name, "token", suspect_place=True, held=None, place="here") for name in ("local", "moved")]
    with database.hot() as sql:
        assert sql.lock_for_start("w", "e", claims)[1] == []
        assert [row.session_id for row in sql.lock_for_start("w", "e", claims[:1])[1]] == ["local"]
