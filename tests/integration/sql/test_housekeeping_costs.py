"""Test that the idle rule, the gauges and the actor filter do not pay for a long history."""

from contextlib import closing, contextmanager
from datetime import timedelta

import psycopg
import pytest
from sqlalchemy import Engine, event

from oah.adapters.sql.schema.runs import runs, sessions
from oah.adapters.sql.store import open_store
from oah.ports.store.types import ListFilter, RunFilter
from oah.services.maintenance.idle_sessions import IdleSessionCloser
from tests.support.checks.query_plans import pages
from tests.support.harnesses.retention import done
from tests.support.harnesses.store_driver import StoreDriver

pytestmark = pytest.mark.expensive


@pytest.fixture
def driver(postgres_fresh_url):
    """A store with one session, which has a finished run."""
    with closing(open_store(postgres_fresh_url)) as store:
        driver = StoreDriver(store, postgres_fresh_url)
        driver.session()
        done(driver, "r1")
        yield driver


def copy_rows(driver, table, count, *ids):
    """Copy a table's only row, with a number after the values of the columns `ids`."""
    columns = ", ".join(f'"{name}"' for name in table.c.keys())  # noqa: SIM118
    values = ", ".join(f"{name} || '-' || n" if name in ids else f'"{name}"' for name in table.c.keys())  # noqa: SIM118
    driver.behind.query(f"INSERT INTO {table} ({columns}) SELECT {values} FROM {table}, generate_series(2, {count}) n")


@contextmanager
def recording_statements():
    statements = []

    def record(_connection, _cursor, statement, parameters, *_):
        statements.append((statement, parameters))

    event.listen(Engine, "before_cursor_execute", record)
    try:
        yield statements
    finally:
        event.remove(Engine, "before_cursor_execute", record)


def test_second_pass_over_50000_kept_sessions_makes_three_queries_and_reads_no_blob(driver):
    driver.behind.query("UPDATE sessions SET has_uploads = true")
    absent = dict.fromkeys(("repositories", "snapshots", "secrets", "forge"))
    closer = IdleSessionCloser(sessions=driver.store.retention.sessions, allowed=(), **absent)
    assert [reason for _, reason in closer.close(timedelta(0), list_all=False)] == ["unapplied_work"]
    copy_rows(driver, sessions, 50_000, "id")
    copy_rows(driver, sessions.metadata.tables["idle_verdicts"], 50_000, "session_id")
    with recording_statements() as statements:
        assert list(closer.close(timedelta(0), list_all=False)) == []
    assert len(statements) == 3


def test_gauges_and_the_actor_filter_read_few_pages(driver, postgres_fresh_url):
    driver.behind.query("UPDATE runs SET actor = 'person:busy'")
    copy_rows(driver, sessions, 5_000, "id")
    copy_rows(driver, runs, 5_000, "id", "session_id")
    driver.submit("s1", "queued")
    driver.behind.query(
        """UPDATE sessions SET home = '{"warnings": [{"code": "files_not_saved"}]}' WHERE id = 's1-2'"""
    )
    driver.behind.query("ANALYZE")
    store = driver.store
    with recording_statements() as statements:
        assert store.activity.count_unsaved_sessions() == 1
        assert not store.runs.list_runs(
            RunFilter(workspace_id="default", matching=ListFilter(actor="person:new"))
        ).items
        assert store.stats.get_counts(None, lease=timedelta(1), ended=False).ready_sessions == 1
    with psycopg.connect(postgres_fresh_url, cursor_factory=psycopg.ClientCursor) as connection:
        for statement, parameters in statements:
            if statement.startswith("SET"):
                connection.execute(statement)
            else:
                [[plan]] = connection.execute(
                    f"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {statement}", parameters
                ).fetchone()
                assert pages(plan["Plan"]) < 40, statement
