"""PostgreSQL submit statements: lock sessions, reserve idempotency keys, then write the batch in one statement."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from oah.adapters.sql.db.statements import (
    SUBMIT_COLUMNS,
    IdempotencyKeyRow,
    InsertedRun,
    ParentRow,
    RunRow,
    SubmitSession,
    submit_session_from_row,
)
from oah.adapters.sql.postgres.cursor import BatchCursor
from oah.adapters.sql.schema.runs import CHILD, LIVE_CHILD
from oah.core.policy.runs.children import MAX_TREE_DEPTH

COUNT_QUEUED = """
SELECT c.id, (SELECT coalesce(sum(queued), 0)::bigint FROM workspace_counters WHERE workspace_id = c.id)
FROM unnest(%(workspaces)s::text[]) AS c(id)
"""

LOCK_FOR_SUBMIT = f"""
SELECT {SUBMIT_COLUMNS}
FROM sessions s CROSS JOIN LATERAL (SELECT * FROM workspaces WHERE id = s.workspace_id LIMIT 1) w
WHERE s.id = ANY(%(sessions)s) ORDER BY s.id FOR NO KEY UPDATE OF s
"""

# Insert in key order so that batches with overlapping keys cannot deadlock.
RESERVE_KEYS = """
INSERT INTO idempotency_keys (workspace_id, key, request_hash, run_id, created_at)
SELECT c.workspace_id, c.key, c.request_hash, c.run_id, clock_timestamp()
FROM unnest(%(workspaces)s::text[], %(keys)s::text[], %(hashes)s::text[], %(runs)s::text[])
  AS c(workspace_id, key, request_hash, run_id) ORDER BY c.workspace_id, c.key
ON CONFLICT (workspace_id, key) DO NOTHING RETURNING workspace_id, key
"""

EXISTING_KEYS = """
SELECT k.workspace_id, k.key, k.request_hash, k.run_id
FROM unnest(%(workspaces)s::text[], %(keys)s::text[]) AS c(workspace_id, key)
JOIN idempotency_keys k ON k.workspace_id = c.workspace_id AND k.key = c.key
"""


ENSURE_RATES = """
INSERT INTO workspace_rates (workspace_id) SELECT c.id FROM unnest(%(workspaces)s::text[]) AS c(id) ORDER BY c.id
ON CONFLICT (workspace_id) DO NOTHING
"""
LOCK_RATES = """
SELECT workspace_id, full_at FROM workspace_rates WHERE workspace_id = ANY(%(workspaces)s)
ORDER BY workspace_id FOR NO KEY UPDATE
"""
CLOCK = "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint"
SAVE_RATES = """
UPDATE workspace_rates r SET full_at = c.ahead
FROM unnest(%(workspaces)s::text[], %(ahead)s::bigint[]) AS c(id, ahead)
WHERE r.workspace_id = ANY(ARRAY[c.id])
"""

# As in `execution.py`, the query shape fixes the plan: one probe per ancestor and a dedicated index per count. For
# depth, a run without a parent counts as a child of the run that created its session.
SESSION_PARENT = "(SELECT parent_run_id FROM sessions WHERE id = {}.session_id)"
PARENTS = f"""
SELECT r.id, r.attempt, r.claim_token, r.status IN ('running', 'waiting_tool'), r.cancel_requested_at IS NOT NULL,
  (WITH RECURSIVE above(parent, depth) AS (
    SELECT coalesce(r.parent_run_id, {SESSION_PARENT.format("r")}), 0
    UNION ALL SELECT coalesce(p.parent_run_id, {SESSION_PARENT.format("p")}), a.depth + 1 FROM above a
      CROSS JOIN LATERAL (SELECT parent_run_id, session_id FROM runs WHERE id = a.parent LIMIT 1) p
      WHERE a.depth < {MAX_TREE_DEPTH}
  ) SELECT max(depth) FROM above),
  (SELECT count(*) FROM (SELECT FROM runs WHERE parent_run_id = ANY(ARRAY[r.id]) AND {LIVE_CHILD}
    ORDER BY parent_run_id) live),
  (SELECT count(*) FROM runs c WHERE c.parent_run_id = r.id AND {CHILD}),
  (SELECT count(*) FROM sessions s WHERE s.parent_run_id = r.id AND {CHILD})
FROM runs r WHERE r.id = ANY(%(runs)s)
"""

INSERT = """
WITH c AS MATERIALIZED (
  SELECT c.*, clock_timestamp() AS now FROM unnest(
    %(id)s::text[], %(session_id)s::text[], %(workspace_id)s::text[], %(parent_run_id)s::text[], %(position)s::bigint[],
    %(number)s::bigint[], %(run_class)s::text[], %(class_rank)s::smallint[], %(input)s::text[], %(metadata)s::text[],
    %(delay_us)s::bigint[], %(due_at)s::timestamptz[], %(timeout_ms)s::bigint[], %(deadline_at)s::timestamptz[],
    %(max_retries)s::int[], %(order_mode)s::text[], %(start_timeout_us)s::bigint[], %(idle_timeout_ms)s::bigint[],
    %(step_timeout_ms)s::bigint[], %(retry)s::text[], %(recovery_strategy)s::text[],
    %(recovery_max_attempts)s::int[], %(data)s::text[], %(priority)s::int[], %(front)s::bool[], %(options)s::text[],
    %(actor)s::text[]
  ) AS c(id, session_id, workspace_id, parent_run_id, position, number, run_class, class_rank, input, metadata,
    delay_us, due_at, timeout_ms, deadline_at, max_retries, order_mode, start_timeout_us, idle_timeout_ms,
    step_timeout_ms, retry, recovery_strategy, recovery_max_attempts, data, priority, front, options, actor)),
d AS MATERIALIZED (SELECT c.*, coalesce(c.due_at, c.now + c.delay_us * interval '1 microsecond') AS due FROM c),
k AS (SELECT session_id, count(*) AS k, count(*) FILTER (WHERE front) AS f FROM c GROUP BY session_id),
s AS (UPDATE sessions s SET next_position = s.next_position + k.k - k.f, front_position = s.front_position - k.f,
    event_seq = s.event_seq + k.k, queued_count = s.queued_count + k.k
  FROM k WHERE s.id = ANY(ARRAY[k.session_id])),
w AS (INSERT INTO workspace_counters (workspace_id, part, queued)
  SELECT workspace_id, %(part)s::smallint, count(*) FROM c GROUP BY workspace_id ORDER BY workspace_id
  ON CONFLICT (workspace_id, part) DO UPDATE SET queued = workspace_counters.queued + excluded.queued),
e AS (INSERT INTO run_events (session_id, number, run_id, attempt, type, data, at)
  SELECT session_id, number, id, 0, 'run.queued', data::jsonb, now FROM d)
INSERT INTO runs (id, session_id, workspace_id, parent_run_id, position, class, class_rank, input, metadata, status,
  deferred, due_at, timeout_ms, deadline_at, max_retries, order_mode, start_by, idle_timeout_ms, step_timeout_ms,
  retry, recovery_strategy, recovery_max_attempts, priority, options, actor, created_at, queued_at)
SELECT id, session_id, workspace_id, parent_run_id, position, run_class, class_rank, input, metadata::jsonb,
  'queued', coalesce(due > now, false), due, timeout_ms, deadline_at, max_retries, order_mode,
  greatest(due, now) + start_timeout_us * interval '1 microsecond', idle_timeout_ms, step_timeout_ms, retry::jsonb,
  recovery_strategy, recovery_max_attempts, priority, options::jsonb, actor, now, now
FROM d
RETURNING id, created_at, due_at, deferred, start_by
"""


class PostgresSubmit:
    """PostgreSQL statements for submitting runs."""

    _cursor: BatchCursor
    _part: int

    def count_queued(self, workspaces: Sequence[str]) -> Callable[[], dict[str, int]]:
        """Count the queued runs of each workspace without a lock, and return a function that gets the result."""
        rows = self._cursor.defer(COUNT_QUEUED, {"workspaces": list(workspaces)})
        return lambda: dict(rows())

    def lock_for_submit(self, sessions: Sequence[str]) -> Callable[[], dict[str, SubmitSession]]:
        """Lock sessions in ID order and read their counters."""
        rows = self._cursor.defer(LOCK_FOR_SUBMIT, {"sessions": list(sessions)})
        return lambda: {row[0]: submit_session_from_row(row) for row in rows()}

    def reserve_keys(self, keys: Sequence[IdempotencyKeyRow]) -> dict[tuple[str, str], IdempotencyKeyRow]:
        """Reserve idempotency keys and return those that already existed.

        The insert waits for concurrent inserts of the same key, and a second statement reads the existing rows with a
        new snapshot.
        """
        arguments = {
            "workspaces": [key.workspace_id for key in keys],
            "keys": [key.key for key in keys],
            "hashes": [key.request_hash for key in keys],
            "runs": [key.run_id for key in keys],
        }
        reserved = set(self._cursor.fetch(RESERVE_KEYS, arguments))
        existing = [key for key in keys if (key.workspace_id, key.key) not in reserved]
        if not existing:
            return {}
        parameters = {"workspaces": [key.workspace_id for key in existing], "keys": [key.key for key in existing]}
        rows = self._cursor.fetch(EXISTING_KEYS, parameters)
        return {(row[0], row[1]): IdempotencyKeyRow(*row) for row in rows}

    def lock_rates(self, workspaces: Sequence[str]) -> tuple[dict[str, int], int]:
        """Lock and read rate limit rows in ID order. Lock order: sessions, idempotency keys, rate limits, counters."""
        parameters = {"workspaces": list(workspaces)}
        self._cursor.defer(ENSURE_RATES, parameters)
        full_at = dict(self._cursor.fetch(LOCK_RATES, parameters))
        return full_at, self._cursor.fetch(CLOCK)[0][0]

    def save_rates(self, full_at: Mapping[str, int]) -> None:
        """Update the locked rate limit rows."""
        self._cursor.defer(SAVE_RATES, {"workspaces": list(full_at), "ahead": list(full_at.values())})

    def read_parents(self, runs: Sequence[str]) -> dict[str, ParentRow]:
        """Read parent runs and their child counts from a snapshot taken after the session locks."""
        rows = self._cursor.fetch(PARENTS, {"runs": list(runs)})
        return {row[0]: ParentRow(*row[1:]) for row in rows}

    def insert_runs(self, runs: Sequence[RunRow]) -> Callable[[], dict[str, InsertedRun]]:
        """Insert runs and their events and update the session and workspace counters, in one statement."""
        arguments: dict[str, Any] = dict(zip(RunRow._fields, zip(*runs, strict=True), strict=True))
        arguments["part"] = self._part
        rows = self._cursor.defer(INSERT, arguments)
        return lambda: {
            run_id: InsertedRun(created, due, due - created if deferred else None, start_by)
            for run_id, created, due, deferred, start_by in rows()
        }
