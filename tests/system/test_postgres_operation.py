"""Run OAH behind PgBouncer and across switchovers of a replicated PostgreSQL."""

from contextlib import closing
from datetime import timedelta

import httpx
import psycopg
import pytest

from oah.adapters.sql.lookup_indexes import LOOKUP_INDEXES
from oah.adapters.sql.store import open_store
from oah.core.model.providers.usage import Usage
from oah.core.model.runs.step import StepKind, StepReport
from oah.errors import Unavailable
from oah.ports.store.runs.results import AgentStep
from oah.testing.fleet import Fleet
from tests.support.harnesses.store_driver import StoreDriver, fence_of
from tests.support.harnesses.traffic import run_doctor, under_load
from tests.support.plugins.warm import warm
from tests.support.servers.replicated import pgbouncer, postgres_pair
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(400)
OWN_SCHEMA = "options=-csearch_path%3Doah"


@pytest.fixture(scope="module")
def pair():
    with postgres_pair() as servers:
        yield servers


def set_read_only(server, value):
    with server.connect("postgres") as connection:
        connection.execute(f"ALTER SYSTEM SET default_transaction_read_only = {value}")
        connection.execute("SELECT pg_reload_conf()")
        eventually(lambda: connection.execute("SHOW transaction_read_only").fetchone() == (value,))


def complete_run(driver):
    run = driver.submit()
    started = driver.start()
    assert started.run.id == run.id
    mark = driver.store.attempts.mark("w.1", [("s1", fence_of(started).token)], timeout=timedelta(seconds=20))
    assert mark.confirmed == {"s1"}
    driver.store.agent_steps.record([AgentStep(fence_of(started), StepReport("1", StepKind.TOOL, "Bash"))])
    driver.store.usage.record_usage(fence_of(started), Usage(input_tokens=7))
    assert driver.settle(started).applied
    assert driver.events()[-2:] == ["run.step_started", "run.completed"]
    assert (driver.run(run.id).status, driver.run(run.id).report.usage.input_tokens) == ("completed", 7)


def test_fleet_migrates_and_completes_runs_behind_pgbouncer(pair, tmp_path):
    empty = pair.primary.url(pair.primary.create(template="template0"))
    with psycopg.connect(empty) as connection:
        connection.execute("CREATE SCHEMA oah")
    with (
        pgbouncer(empty) as url,
        Fleet(tmp_path / "d", database_url=f"{url}?{OWN_SCHEMA}", lease_seconds=30, starter=warm()) as fleet,
        under_load(fleet, sessions=8),
    ):
        assert "pooler" in run_doctor(fleet)["connection"]["message"]


def test_indexes_are_built_in_the_own_schema_behind_pgbouncer(pair):
    direct = pair.primary.url(pair.primary.create(template="template0"))
    valid = """SELECT relnamespace::regnamespace::text, relname FROM pg_index JOIN pg_class ON oid = indexrelid
        WHERE indisvalid AND relname = ANY(%s)"""
    with (
        psycopg.connect(direct, autocommit=True) as other_application,
        pgbouncer(direct) as url,
        closing(open_store(f"{url}?{OWN_SCHEMA}")) as store,
    ):
        other_application.execute("CREATE SCHEMA oah")
        store.migrate()
        assert store.build_indexes(), "a new database has them"
        for table in ("sessions", "runs"):
            other_application.execute(f"CREATE TABLE public.{table} (LIKE oah.{table})")
        other_application.execute("CREATE INDEX ix_sessions_watched ON public.sessions (id)")
        other_application.execute(f"DROP INDEX {', '.join(f'oah.{name}' for name in LOOKUP_INDEXES)}")

        assert store.build_indexes()
        expected = {("oah", name) for name in LOOKUP_INDEXES} | {("public", "ix_sessions_watched")}
        assert set(other_application.execute(valid, [list(LOOKUP_INDEXES)])) == expected
        driver = StoreDriver(store, f"{direct}&{OWN_SCHEMA}")
        driver.session()
        complete_run(driver)
        assert other_application.execute("SELECT count(*) FROM public.sessions").fetchone() == (0,)


def test_timeouts_apply_behind_pgbouncer_and_do_not_leak_to_other_clients(pair):
    direct = pair.primary.url(pair.primary.create())
    limits = "SELECT current_setting('statement_timeout'), current_setting('idle_in_transaction_session_timeout')"
    with (
        pgbouncer(direct, server_connections=1) as url,
        closing(open_store(f"{url}?options=-clock_timeout%3D100ms")) as store,
    ):
        driver = StoreDriver(store, direct)
        driver.session()
        complete_run(driver)
        with store._database.read() as connection:
            assert connection.exec_driver_sql(limits).one() == ("10s", "5s")
        with psycopg.connect(direct) as holder:
            holder.execute("SELECT 1 FROM sessions FOR UPDATE")
            with pytest.raises(Unavailable, match="lock timeout"):
                driver.submit()
        with psycopg.connect(url) as other:
            assert other.execute(limits).fetchone() == ("0", "0")
            assert other.execute("SELECT name FROM pg_prepared_statements").fetchall() == []


def test_read_only_server_is_reported_and_a_switchover_loses_no_run(pair, tmp_path):
    with (
        Fleet(tmp_path / "d", workers=1, database_url=pair.url, lease_seconds=30, starter=warm()) as fleet,
        under_load(fleet),
    ):
        set_read_only(pair.primary, "on")
        eventually(lambda: httpx.get(f"{fleet.url}/readyz", timeout=30).status_code == 503)
        finding = run_doctor(fleet)["database"]
        assert finding["level"] == "error" and "read-only" in finding["message"]
        pair.switch_over()


def test_first_calls_after_a_demotion_succeed_although_the_old_connections_are_open():
    with postgres_pair() as pair, closing(open_store(pair.url)) as store:
        driver = StoreDriver(store, pair.url)
        driver.session()
        complete_run(driver)
        set_read_only(pair.primary, "on")
        with pair.standby.connect(pair.database) as connection:
            eventually(lambda: connection.execute("SELECT 1 FROM runs WHERE status = 'completed'").fetchone())
            connection.execute("SELECT pg_promote()")
        complete_run(driver)
