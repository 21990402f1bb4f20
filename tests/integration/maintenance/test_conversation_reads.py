"""Listing and erasing a key's conversation read only its own rows. The database itself counts the work."""

import sqlite3
from contextlib import closing, contextmanager

import pytest
from sqlalchemy import event
from sqlalchemy.pool import Pool

from oah.adapters.sql.sqlite.connections import now_us
from oah.adapters.sql.store import open_store
from oah.adapters.system.clock import SystemClock
from oah.adapters.system.ids import SystemIds
from oah.bootstrap.features import list_maintenance
from oah.ports.store.types import RunFilter
from oah.ports.telemetry import NullTelemetry
from oah.services.maintenance.erasure import Eraser
from tests.support import eventually
from tests.support.servers.servers_redis import FakeServer

pytestmark = [pytest.mark.expensive, pytest.mark.timeout(1800)]

FILL = """
CREATE TEMPORARY TABLE numbers AS WITH RECURSIVE each (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM each
  WHERE n + 1 < {runs}) SELECT n FROM each;
INSERT INTO sessions (id, workspace_id, pool, agent, created_at, next_position, state, closed_at, caller_key)
SELECT 's' || n, 'default', 'p', 'shell', {now}, 11, CASE WHEN n % 2 = 0 THEN 'closed' ELSE 'open' END,
  CASE WHEN n % 2 = 0 THEN {now} END, 'key' || (n / 2) FROM numbers WHERE n < {runs} / 10;
INSERT INTO session_keys (workspace_id, key, session_id) SELECT 'default', caller_key, id FROM sessions
  WHERE state = 'open';
INSERT INTO runs (id, session_id, workspace_id, position, class, class_rank, input, status, attempt, created_at,
  queued_at, started_at, ended_at)
SELECT 'r' || n, 's' || (n / 10), 'default', n % 10 + 1, 'interactive', 0, 'x', 'completed', 1,
  {now}, {now}, {now}, {now}
FROM numbers;
CREATE TEMPORARY TABLE firsts AS SELECT id, session_id FROM runs WHERE position = 1;
INSERT INTO run_attempts (run_id, attempt, reason, worker_id, claim_token, started_at, ended_at)
SELECT id, 1, 'first', 'w', 't', {now}, {now} FROM firsts;
INSERT INTO run_events (session_id, number, run_id, attempt, type, at)
SELECT session_id, 0, id, 1, 'run.queued', {now} FROM firsts;
INSERT INTO run_steps (run_id, number, attempt, kind, name, at) SELECT id, 1, 1, 'system', 'x', {now} FROM firsts;
INSERT INTO audit (at, actor, action, subject, conversation) SELECT {now}, 'a', 'run.noted', id, id FROM firsts;
INSERT INTO idempotency_keys (workspace_id, key, request_hash, run_id, created_at)
SELECT 'default', id, 'h', id, {now} FROM firsts;
INSERT INTO worker_commands (worker_id, kind, given_by, at, taken_at, run_id)
SELECT 'w', 'input', 'x', {now}, {now}, id FROM firsts;
INSERT INTO dead_letters (id, workspace_id, kind, subject, session_id, state, code, reason, first_at, last_at)
SELECT 'd' || id, 'default', 'run', id, session_id, 'redriven', 'c', 'r', {now}, {now} FROM firsts;
INSERT INTO webhooks (id, workspace_id, url, secret, events, timeout_ms, created_by, created_at)
VALUES ('h', 'default', 'https://example.test', 's', '[]', 1, 'x', {now});
INSERT INTO webhook_deliveries (id, webhook_id, workspace_id, session_id, number, type, state, created_at, next_at)
SELECT id, 'h', 'default', session_id, 0, 'run.queued', 'delivered', {now}, {now} FROM firsts;
"""
"""Each key has two sessions with ten runs. The other tables have one row for each session."""
ROWS_READ = """
SELECT (SELECT sum(seq_tup_read) FROM pg_stat_user_tables) + (SELECT sum(idx_tup_read) FROM pg_stat_user_indexes)
"""
OTHER_BACKENDS = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
LIMITS = {"postgresql": {"list": 150, "erase": 1_000}, "sqlite": {"list": 6_000, "erase": 30_000}}
"""The rows and index entries that PostgreSQL reads, and the steps of SQLite's virtual machine."""


def list_runs(store):
    assert len(store.runs.list_runs(RunFilter(workspace_id="default", key="key500")).items) == 20


def erase(store):
    sessions = [each.id for each in store.sessions.list_conversation("default", "key500")]
    plan = store.erasures.plan_erasure("default", sessions)
    with closing(FakeServer().broker()) as broker:
        ports = {"clock": SystemClock(), "ids": SystemIds(), "telemetry": NullTelemetry()}
        eraser = Eraser(store=store, features=list_maintenance(store), broker=broker, blobs=store.blobs, **ports)
        eraser.start(plan, None, cancel=False, by="test")
        eventually(lambda: eraser.advance_all() or not store.erasures.list_unfinished_erasures())
    assert (plan.run_count, store.sessions.list_conversation("default", "key500")) == (20, [])


@contextmanager
def open_postgresql(request, runs):
    def count():
        # A backend reports its statistics when it exits.
        eventually(lambda: not connection.execute(OTHER_BACKENDS).fetchall())
        return connection.execute(ROWS_READ).fetchone()[0]

    server = request.getfixturevalue("postgres_server")
    name = server.create()
    with server.connect(name) as connection:
        connection.execute(FILL.format(runs=runs, now="now()") + "ANALYZE")
    with server.connect(name) as connection:
        yield server.url(name), count
    server.drop(name)


@contextmanager
def open_sqlite(request, runs):
    def step():
        steps[0] += 1

    def watch(connection, *_):
        connection.set_progress_handler(step, 1)

    url, steps = request.getfixturevalue("sqlite_url"), [0]
    with closing(sqlite3.connect(url.removeprefix("sqlite:///"))) as connection:
        connection.executescript(FILL.format(runs=runs, now=now_us()))
    event.listen(Pool, "checkout", watch)
    try:
        yield url, lambda: steps[0]
    finally:
        event.remove(Pool, "checkout", watch)


@pytest.mark.parametrize("runs", [20_000, 1_000_000])
@pytest.mark.parametrize("dialect", LIMITS)
def test_key_is_listed_and_erased_without_reading_other_conversations(request, dialect, runs):
    with {"postgresql": open_postgresql, "sqlite": open_sqlite}[dialect](request, runs) as (url, count):
        for name, work in (("list", list_runs), ("erase", erase)):
            before = count()
            with closing(open_store(url)) as store:
                work(store)
            used = count() - before
            print(f"{dialect}, {runs} runs, {name}: {used}")
            assert 20 <= used <= LIMITS[dialect][name]
