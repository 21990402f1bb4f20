"""Test concurrent migration, schema consistency and rejection of newer schemas."""

import subprocess
import sys
import warnings
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import psycopg
import pytest
from alembic import command
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.script import ScriptDirectory
from sqlalchemy import select, text

from docs.generators import sqlite_schema
from oah import __version__
from oah.adapters.sql.lookup_indexes import LOOKUP_INDEXES
from oah.adapters.sql.migrate import READY_SQLITE_SCHEMA, alembic_configuration, list_revisions
from oah.adapters.sql.schema.runs import metadata
from oah.adapters.sql.store import open_store
from oah.core.model.ids import ClaimToken, RunId, SessionId, WorkerId
from oah.core.model.runs.run import OnBusy, OrderMode, RunStatus, StopReason
from oah.errors import Broken, Unavailable
from oah.ports.store.fleet.commands import CommandKind
from oah.ports.store.protocol import RunFence
from tests.compatibility.versions import PREVIOUS
from tests.support.harnesses.store_driver import StoreDriver
from tests.support.servers.servers_sql import PostgresServer

pytestmark = pytest.mark.expensive


@pytest.fixture(params=["sqlite", "postgresql"])
def empty_url(request: pytest.FixtureRequest, tmp_path: Path):  # type: ignore[no-untyped-def]
    """A database without a schema."""
    if request.param == "sqlite":
        yield f"sqlite:///{tmp_path / 'new' / 'oah.db'}"
        return
    server: PostgresServer = request.getfixturevalue("postgres_server")
    name = server.create(template="template0")
    yield server.url(name)
    server.drop(name)


def test_missing_schema_raises_not_migrated(empty_url: str) -> None:
    store = open_store(empty_url)
    for call in (
        store.check,
        store.access.list_workspaces,
        lambda: StoreDriver(store, empty_url).send(StoreDriver(store, empty_url).new()),
    ):
        with pytest.raises(Unavailable) as error:
            call()
        assert error.value.code == "not_migrated"
        assert error.value.hint is not None and "upgrade" in error.value.hint
    store.close()


def test_migration_is_idempotent_and_concurrency_safe(empty_url: str) -> None:
    stores = [open_store(empty_url) for _ in range(3)]
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda store: store.migrate(), stores))
    for store in stores:
        store.migrate()
        store.check()
        assert [workspace.id for workspace in store.access.list_workspaces()] == ["default"]
        store.close()


@pytest.mark.parametrize("is_new", [True, False])
def test_schema_serves_the_previous_release_and_no_older_one(empty_url: str, *, is_new: bool) -> None:
    store = open_store(empty_url)
    if not is_new:
        with store._database.migration_transaction() as connection:  # type: ignore[attr-defined]
            configuration = alembic_configuration()
            configuration.attributes["connection"] = connection
            command.upgrade(configuration, "0018")
    store.migrate()
    with store._database.read() as connection:
        assert connection.exec_driver_sql("SELECT * FROM oah_schema_compatibility").all() == [(PREVIOUS,)]
    store.close()


def test_blocked_migration_names_its_blocker(postgres_server: PostgresServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oah.adapters.sql.migrate._LOCK_RETRIES", 0)
    url = postgres_server.url(postgres_server.create(template="template0"))
    store = open_store(url, process="api")
    with store._database.migration_transaction() as connection:  # type: ignore[attr-defined]
        assert connection.scalar(text("SHOW application_name")) == "oah-api"
        configuration = alembic_configuration()
        configuration.attributes["connection"] = connection
        command.upgrade(configuration, "0018")
    with psycopg.connect(url, application_name="report") as reader:
        reader.execute("SELECT 1 FROM runs")
        with pytest.raises(Unavailable, match=f"pid {reader.info.backend_pid} .*'report'.* lock on runs"):
            store.migrate()
    store.migrate()
    store.close()


def test_migrations_match_table_metadata(store_url: str) -> None:
    store = open_store(store_url)
    with store._database.read() as connection, warnings.catch_warnings():  # type: ignore[attr-defined]
        warnings.simplefilter("error")
        warnings.filterwarnings("ignore", ".*expression-based index ix_sessions_(forked_from|restart_of)")
        context = MigrationContext.configure(
            connection,
            opts={
                "include_name": lambda name, *_: (
                    not (name or "").startswith("oah_schema_") and name not in LOOKUP_INDEXES
                ),
                "compare_type": True,
                "compare_server_default": True,
            },
        )
        assert compare_metadata(context, metadata) == []
    store.close()


@pytest.mark.journey
def test_newer_schema_is_refused_only_if_it_needs_a_newer_release(empty_url: str) -> None:
    store = open_store(empty_url)
    store.migrate()
    query = StoreDriver(store, empty_url).behind.query
    query("UPDATE oah_schema_revision SET version_num = '9999'")
    query(f"UPDATE oah_schema_compatibility SET oldest_release = '{__version__}'")
    store.migrate()
    assert store.server_info()["schema"] == "9999"
    assert "schema_needs_release" not in store.server_info()

    query("UPDATE oah_schema_compatibility SET oldest_release = '0.100.0'")
    with pytest.raises(Broken, match=r"needs OAH 0\.100\.0") as error:
        store.migrate()
    assert error.value.code == "schema_too_new"
    assert store.server_info()["schema_needs_release"] == "0.100.0"
    store.close()


def test_unique_index_rejects_second_active_run(store_url: str) -> None:
    """The database itself enforces one active run per session."""
    store_driver = StoreDriver(open_store(store_url), store_url)
    store_driver.session()
    store_driver.submit(run_id="a")
    store_driver.submit(run_id="b")
    store_driver.start()
    with pytest.raises(Exception, match=r"ux_runs_active|UNIQUE"):
        store_driver.behind.query("UPDATE runs SET status = 'waiting_tool' WHERE id = 'b'")
    store_driver.store.close()


BEFORE = """
INSERT INTO sessions (id, workspace_id, pool, agent, next_position, event_seq, queued_count, created_at)
  VALUES ('s1', 'default', 'default', 'shell', 4, 2, 1, {now});
INSERT INTO runs (id, session_id, workspace_id, position, class, class_rank, input, status, attempt, worker_id,
  claim_token, started_at, cancel_requested_at, cancel_requested_by, created_at, queued_at)
  VALUES ('asked', 's1', 'default', 2, 'interactive', 1, 'x', 'running', 1, 'w.1', 'token', {now}, {now}, 'me', {now},
  {now});
INSERT INTO runs (id, session_id, workspace_id, position, class, class_rank, input, status, created_at, queued_at)
  VALUES ('waits', 's1', 'default', 3, 'interactive', 1, 'x', 'queued', {now}, {now});
INSERT INTO runs (id, session_id, workspace_id, position, class, class_rank, input, status, attempt, ended_at,
  created_at, queued_at) VALUES ('over', 's1', 'default', 1, 'interactive', 1, 'x', 'failed', 1, {now}, {now}, {now});
INSERT INTO run_attempts (run_id, attempt, reason, worker_id, claim_token, started_at, ended_at)
  VALUES ('asked', 1, 'first', 'w.1', 'token', {now}, NULL), ('over', 1, 'first', 'w.1', 'old', {now}, {now});
INSERT INTO session_owners (session_id, worker_id, claim_token, seen_at) VALUES ('s1', 'w.1', 'token', {now});
INSERT INTO run_events (session_id, number, run_id, type, at) VALUES ('s1', 1, 'over', 'run.failed', {now}),
  ('s1', 2, 'asked', 'run.started', {now});
INSERT INTO run_steps (run_id, number, attempt, kind, name, at) VALUES ('over', 1, 1, 'system', 'noted', {now});
INSERT INTO worker_commands (worker_id, kind, given_by, at) VALUES ('w.1', 'cordon', 'me', {now});
INSERT INTO workspace_counters (workspace_id, part, queued) VALUES ('default', 0, 1);
INSERT INTO audit (at, actor, action, subject) VALUES ({now}, 'me', 'run.requeued', 'over')
"""
"""Rows in the first schema: a stopping run, a queued run and a finished run."""


def test_migration_preserves_existing_runs(empty_url: str) -> None:
    store = open_store(empty_url)
    database = store._database  # type: ignore[attr-defined]
    with database.migration_transaction() as connection:
        configuration = alembic_configuration()
        configuration.attributes["connection"] = connection
        command.upgrade(configuration, "0001")
    clock = "now()" if empty_url.startswith("postgres") else "now_us()"
    with database.write() as connection:
        for statement in BEFORE.split(";"):
            connection.execute(text(statement.format(now=clock)))
    store.migrate()
    store_driver = StoreDriver(store, empty_url)
    store_driver.audit()
    fence = RunFence(SessionId("s1"), RunId("asked"), 1, ClaimToken("token"))
    (stop,) = store.attempts.mark(WorkerId("w.1"), [(fence.session_id, fence.token)], timeout=timedelta(5)).stops
    assert (stop.fence, stop.reason, stop.by) == (fence, StopReason.CANCEL, "me")
    assert [each.kind for each in store.commands.take_commands(WorkerId("w.1"))] == [CommandKind.CORDON]
    assert store_driver.settle(fence, RunStatus.CANCELLED).applied
    assert (store_driver.run("waits").max_retries, store_driver.run("waits").order_mode) == (0, OrderMode.STRICT)
    first = store_driver.submit(run_id="first", on_busy=OnBusy.INTERRUPT)
    store.requeues.requeue(RunId("over"), None, by="me")
    order = []
    for _ in range(3):
        start = store_driver.start()
        order.append(start.run.id)
        store_driver.settle(start)
    assert order == [first.id, "waits", "over"]
    assert [step.name for step in store.runs.list_steps(RunId("over"))] == ["noted", "run.requeued"]
    store_driver.audit()
    store.close()


def test_ready_sqlite_schema_is_the_result_of_the_migrations() -> None:
    """Alembic orders the constraints of a rebuilt table at random, so the lines of each statement are sorted."""

    def normalize(schema: str) -> list[list[str]]:
        return [sorted(line.strip(", \t") for line in each.splitlines()) for each in schema.split(";")]

    assert normalize(READY_SQLITE_SCHEMA.read_text()) == normalize(sqlite_schema.render()), "run `make reference`"


def test_new_sqlite_database_needs_no_alembic(tmp_path: Path) -> None:
    program = f"""
import sys
from oah.adapters.sql.store import open_store
store = open_store("sqlite:///{tmp_path}/oah.db")
store.migrate()
print([each.name for each in store.access.list_workspaces()], "alembic" in sys.modules)
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "['default'] False\n"


def test_migration_filenames_match_revisions() -> None:
    """Schema checks read filenames to avoid loading Alembic."""
    walked = ScriptDirectory.from_config(alembic_configuration()).walk_revisions()
    assert list_revisions() == tuple(script.revision for script in reversed(list(walked)))


def test_migration_recovers_former_secrets_from_copies_the_audit_log_and_forks(empty_url: str) -> None:
    store = open_store(empty_url)
    with store._database.migration_transaction() as connection:
        configuration = alembic_configuration()
        configuration.attributes["connection"] = connection
        command.upgrade(configuration, "0034")
    is_postgres = empty_url.startswith("postgres")
    clock = "now()" if is_postgres else "now_us()"
    session = (
        f"sessions (id, workspace_id, pool, agent, created_at, home) VALUES (:a, 'default', 'p', 'a', {clock}, :b)"
    )
    copy = "run_settings (session_id, version, settings) VALUES (:a, 1, :b)"
    change = f"audit (at, actor, action, subject, data) VALUES ({clock}, 'me', 'session.changed', :a, :b)"
    rows = [
        *((session, name, None) for name in ("s1", "s4", "s5")),
        (session, "s2", '{"forked_from": "s1"}'),
        (session, "s3", '{"forked_from": "s2"}'),
        (copy, "s1", '{"env": {"TOKEN": {"secret": "CRM"}, "PLAIN": "text"}}'),
        (copy, "s4", "[]" if is_postgres else "{damaged"),
        (change, "s2", '{"env": {"from": ["KEPT", "WIKI"], "to": ["KEPT"]}}'),
        (change, "s5", '{"model": {"from": null, "to": "small"}}'),
        (change, "deleted", '{"env": {"from": ["GONE"], "to": []}}'),
    ]
    with store._database.write() as connection:
        for statement, name, document in rows:
            connection.execute(text(f"INSERT INTO {statement}"), {"a": name, "b": document})
    store.migrate()
    with store._database.read() as connection:
        stored = metadata.tables["sessions"].c
        found = dict(connection.execute(select(stored.id, stored.former_secrets)).all())
    assert found == {"s1": ["CRM"], "s2": ["CRM", "WIKI"], "s3": ["CRM", "WIKI"], "s4": None, "s5": None}
    store.close()


def test_migration_backfills_mailbox_counters(empty_url: str) -> None:
    store = open_store(empty_url)
    database = store._database  # type: ignore[attr-defined]
    with database.migration_transaction() as connection:
        configuration = alembic_configuration()
        configuration.attributes["connection"] = connection
        command.upgrade(configuration, "0004")
    clock = "now()" if empty_url.startswith("postgres") else "now_us()"
    boxes = "INSERT INTO mailboxes (id, workspace_id, address, public, description, max_messages, created_at,"
    with database.write() as connection:
        connection.execute(text(f"{boxes} session_id) VALUES ('s', 'default', 'ses_1', true, '', 1, {clock}, 'ses_1')"))
        for name, ends in (("lives", "NULL"), ("dead", clock)):
            values = f"('{name}', 'default', '{name}', true, '', 1, {clock}, {ends})"
            connection.execute(text(f"{boxes} expires_at) VALUES {values}"))
    store.migrate()
    behind = StoreDriver(store, empty_url).behind
    assert behind.query("SELECT id FROM mailboxes WHERE counted") == [("lives",)]
    assert behind.query("SELECT workspace_id, mailboxes FROM mailbox_counters") == [("default", 1)]
    store.close()


@pytest.mark.parametrize("revision", ["ae1027a6acf", "0003"])
def test_another_applications_alembic_table_is_ignored(empty_url: str, revision: str) -> None:
    store = open_store(empty_url)
    with store._database.migration_transaction() as connection:
        connection.execute(text(f"CREATE TABLE alembic_version AS SELECT '{revision}' AS version_num"))
    store.migrate()
    driver = StoreDriver(store, empty_url)
    driver.session()
    assert driver.submit().id == driver.start().run.id
    assert driver.behind.query("SELECT version_num FROM alembic_version") == [(revision,)]
    store.close()


@pytest.mark.parametrize(("table", "revision"), [("alembic_version", "0005"), ("oah_schema_version", "0010")])
def test_released_version_table_is_adopted_and_left_unchanged(empty_url: str, table: str, revision: str) -> None:
    store = open_store(empty_url)
    with store._database.migration_transaction() as connection:
        configuration = alembic_configuration()
        configuration.attributes["connection"] = connection
        command.upgrade(configuration, revision)
        connection.execute(text(f"CREATE TABLE {table} AS SELECT * FROM oah_schema_revision"))
        connection.execute(text("DROP TABLE oah_schema_revision"))
    assert store.server_info()["schema"] == revision
    store.migrate()
    query = StoreDriver(store, empty_url).behind.query
    assert query(f"SELECT * FROM {table}, oah_schema_revision") == [(revision, list_revisions()[-1])]
    assert query("SELECT * FROM oah_schema_version") == [("0010",)]
    store.close()
