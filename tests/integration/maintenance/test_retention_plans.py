"""Test that PostgreSQL retention and dead-letter query cost is independent of history size.

The store's statements are captured and explained with the same settings and data. Cost is measured in rows and pages
touched.
"""

from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest
from psycopg import ClientCursor
from sqlalchemy import event
from sqlalchemy.engine import Engine

from oah.adapters.sql.store import open_store
from oah.core.model.ids import RunId, WorkspaceId
from oah.core.policy.maintenance.retention import RetentionKind
from oah.features.bus.sql.repository import BusRepository
from oah.ports.store.maintenance.dead_letters import DeadLetterFilter, DeadLetterKind, DeadLetterState
from oah.ports.store.store import Store
from oah.ports.store.types import RunFilter
from tests.support.checks.query_plans import nodes, pages, touched

DAY = timedelta(days=1)
YOUNG, OLD = 20_000, 200
"""Retained and expired rows per table."""
PAGES, ROWS = 1_500, 1_000
"""Limits for a batch of ten. Eviction scans the 500-row bound twice."""

FILL = """
INSERT INTO sessions (id, workspace_id, pool, agent, created_at, next_position, event_seq, state, closed_at)
SELECT 's' || n, 'default', 'p', 'shell', now(), 2, 3, CASE WHEN n % 10 = 0 THEN 'closed' ELSE 'open' END,
  CASE WHEN n % 10 = 0 THEN now() - (CASE WHEN n <= {old} THEN 60 ELSE 1 END) * interval '1 day' END
FROM generate_series(1, {all}) n;
UPDATE sessions SET caller_key = 'key' || substr(id, 2) WHERE state = 'closed';
INSERT INTO runs (id, session_id, workspace_id, position, class, class_rank, input, status, attempt, created_at,
  queued_at, started_at, ended_at, result_blob)
SELECT 'r' || n, 's' || n, 'default', 1, 'interactive', 0, 'x', 'completed', 1, t, t, t, t, 'out/' || n
FROM (SELECT n, now() - (CASE WHEN n <= {old} THEN 60 ELSE 1 END) * interval '1 day' AS t
  FROM generate_series(1, {all}) n) x;
INSERT INTO run_attempts (run_id, attempt, reason, worker_id, claim_token, recording_blob, started_at, ended_at)
SELECT id, 1, 'first', 'w', 't', 'rec/' || id, started_at, ended_at FROM runs;
INSERT INTO run_events (session_id, number, run_id, attempt, type, at)
SELECT r.session_id, n, r.id, 1, 'run.queued', r.ended_at FROM runs r, generate_series(1, 3) n;
INSERT INTO run_steps (run_id, number, attempt, kind, name, at) SELECT id, 1, 1, 'system', 'x', ended_at FROM runs;
INSERT INTO audit (at, actor, action, subject)
SELECT now() - (CASE WHEN n <= {old} THEN 100 ELSE 1 END) * interval '1 day', 'a', 'b', 'c'
FROM generate_series(1, {all}) n;
INSERT INTO idempotency_keys (workspace_id, key, request_hash, run_id, created_at)
SELECT 'default', 'k' || id, 'h', id, CASE WHEN ended_at < now() - interval '2 days' THEN ended_at ELSE now() END
FROM runs;
INSERT INTO dead_letters (id, workspace_id, kind, subject, state, code, reason, first_at, last_at)
SELECT 'd' || n, 'ws' || n % 20, 'message', 'm' || n, CASE WHEN n % 2 = 0 THEN 'dead' ELSE 'redriven' END,
  'c', 'r', t, t
FROM (SELECT n, now() - (CASE WHEN n <= {old} THEN 100 ELSE 1 END) * interval '1 day' AS t
  FROM generate_series(1, {all}) n) x;
INSERT INTO workers (id, name, host, started_at)
SELECT 'w' || n, 'w', 'h', now() - (CASE WHEN n <= {old} THEN 60 ELSE 1 END) * interval '1 day'
FROM generate_series(1, {all}) n;
INSERT INTO worker_commands (worker_id, kind, given_by, at)
SELECT 'w' || n, 'cordon', 'x', now() - (CASE WHEN n <= {old} THEN 60 ELSE 1 END) * interval '1 day'
FROM generate_series(1, {all}) n;
"""


def erase_conversation(store: Store) -> None:
    """List and erase a key's conversation. Its session is one of the closed ones."""
    workspace, erasures = WorkspaceId("default"), store.erasures
    session_ids = tuple(each.id for each in store.sessions.list_conversation(workspace, "key5000"))
    assert len(store.runs.list_runs(RunFilter(workspace_id=workspace, key="key5000")).items) == 1
    assert erasures.plan_erasure(workspace, session_ids).run_count == 1
    erasures.delete_runs(session_ids[0], erasures.take_runs("none", session_ids[0], limit=10))
    erasures.delete_session(session_ids[0])
    assert store.sessions.list_conversation(workspace, "key5000") == []


WORK = {
    "erase": erase_conversation,
    **{
        str(kind): lambda store, kind=kind: store.retention.prune(kind, 14 * DAY, after=None, limit=10, dry_run=False)
        for kind in RetentionKind
        if kind not in (RetentionKind.RUNS, RetentionKind.RECORDINGS, RetentionKind.HOMES, RetentionKind.SETUPS)
    },
    "bus_messages": lambda store: store.open(BusRepository).prune(14 * DAY, limit=10, dry_run=False),
    "aged_recordings": lambda store: store.retention.find_expired_recordings(14 * DAY, after=None, limit=10),
    "aged_archives": lambda store: store.retention.find_expired_archives(14 * DAY, after=None, limit=10),
    "aged_runs": lambda store: store.retention.find_prunable_runs(14 * DAY, after=None, limit=10, with_events=True),
    "prune_runs": lambda store: store.retention.prune_runs([RunId(f"r{n}") for n in range(1, 11)], 14 * DAY),
    "evict": lambda store: store.dead_letters.evict_dead_letters(keep=500, since=timedelta(minutes=1)),
    "list": lambda store: store.dead_letters.list_dead_letters(DeadLetterFilter(state=DeadLetterState.DEAD, limit=10)),
    "list_theirs": lambda store: store.dead_letters.list_dead_letters(
        DeadLetterFilter(workspace_id=WorkspaceId("ws2"), kind=DeadLetterKind.MESSAGE, limit=10)
    ),
    "redrive": lambda store: store.dead_letters.redrive_chunk(["d2", "d4"], None, by="ops"),
    "purge": lambda store: store.dead_letters.purge_chunk(["d2", "d4"], None, by="ops"),
}


@pytest.fixture(scope="module", params=["analysed", "never analysed"])
def history(request: pytest.FixtureRequest, postgres_server: Any) -> Iterator[tuple[Store, Any]]:
    """Provide a store with history and a separate connection."""
    name = postgres_server.create()
    with postgres_server.connect(name) as connection:
        connection.execute(FILL.format(old=OLD, all=YOUNG + OLD))
        if request.param == "analysed":
            connection.execute("ANALYZE")
        store = open_store(postgres_server.url(name))
        yield store, connection
        store.close()
    postgres_server.drop(name)


@pytest.mark.parametrize("work", WORK)
def test_a_window_touches_few_pages_whatever_the_history(history: tuple[Store, Any], work: str) -> None:
    store, connection = history
    sent: list[tuple[str, Any]] = []

    def catch(conn: Any, cursor: Any, statement: str, parameters: Any, context: Any, many: bool) -> None:
        if statement.lstrip().startswith(("SELECT", "DELETE", "UPDATE", "INSERT", "WITH")) and not many:
            sent.append((statement, parameters))

    event.listen(Engine, "before_cursor_execute", catch)
    try:
        WORK[work](store)
    finally:
        event.remove(Engine, "before_cursor_execute", catch)
    assert sent
    for statement, parameters in sent:
        with connection.transaction(force_rollback=True), ClientCursor(connection) as cursor:
            cursor.execute("SET LOCAL enable_seqscan = off; SET LOCAL enable_sort = off; SET LOCAL jit = off")
            found = cursor.execute(f"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {statement}", parameters).fetchone()
        plan = found[0][0]["Plan"]
        scans = [node["Relation Name"] for node in nodes(plan) if node["Node Type"] == "Seq Scan"]
        assert not scans, (scans, statement)
        assert pages(plan) < PAGES, (pages(plan), statement, plan)
        assert touched(plan) <= ROWS, (touched(plan), statement, plan)
