"""SQLite submit statements. The transaction holds the only write lock, so reads are current and need no row locks."""

import sqlite3
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta

from oah.adapters.sql.columns import from_us, to_us
from oah.adapters.sql.db.statements import (
    SUBMIT_COLUMNS,
    IdempotencyKeyRow,
    InsertedRun,
    ParentRow,
    RunRow,
    SubmitSession,
    submit_session_from_row,
)
from oah.adapters.sql.sqlite.connections import now_us
from oah.core.policy.runs.children import MAX_TREE_DEPTH

SESSION = f"""
SELECT {SUBMIT_COLUMNS}
FROM sessions s JOIN workspaces w ON w.id = s.workspace_id WHERE s.id = ?
"""
COUNT_QUEUED = "SELECT coalesce(sum(queued), 0) FROM workspace_counters WHERE workspace_id = ?"
RESERVE_KEY = """
INSERT INTO idempotency_keys (workspace_id, key, request_hash, run_id, created_at) VALUES (?, ?, ?, ?, now_us())
ON CONFLICT (workspace_id, key) DO NOTHING
"""
EXISTING_KEY = "SELECT workspace_id, key, request_hash, run_id FROM idempotency_keys WHERE workspace_id = ? AND key = ?"
RATE = "SELECT full_at FROM workspace_rates WHERE workspace_id = ?"
SAVE_RATE = """
INSERT INTO workspace_rates (workspace_id, full_at) VALUES (?, ?)
ON CONFLICT (workspace_id) DO UPDATE SET full_at = excluded.full_at
"""
INSERT_RUN = """
INSERT INTO runs (id, session_id, workspace_id, parent_run_id, position, class, class_rank, input, metadata, status,
  deferred, due_at, timeout_ms, deadline_at, max_retries, order_mode, start_by, idle_timeout_ms, step_timeout_ms,
  retry, recovery_strategy, recovery_max_attempts, priority, options, actor, created_at, queued_at)
VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, 'queued', ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)
"""
INSERT_EVENT = """
INSERT INTO run_events (session_id, number, run_id, attempt, type, data, at) VALUES (?, ?, ?, 0, 'run.queued', ?, ?)
"""
COUNT_SESSION = """
UPDATE sessions SET next_position = next_position + ?, front_position = front_position - ?, event_seq = event_seq + ?,
  queued_count = queued_count + ?
WHERE id = ?
"""
COUNT_WORKSPACE = """
INSERT INTO workspace_counters (workspace_id, part, queued) VALUES (?, 0, ?)
ON CONFLICT (workspace_id, part) DO UPDATE SET queued = queued + excluded.queued
"""


# For depth, a run without a parent counts as a child of the run that created its session.
SESSION_PARENT = "(SELECT parent_run_id FROM sessions WHERE id = {}.session_id)"
PARENT = f"""
SELECT r.id, r.attempt, r.claim_token, r.status IN ('running', 'waiting_tool'), r.cancel_requested_at IS NOT NULL,
  (WITH RECURSIVE above(parent, depth) AS (
    SELECT coalesce(r.parent_run_id, {SESSION_PARENT.format("r")}), 0
    UNION ALL SELECT coalesce(p.parent_run_id, {SESSION_PARENT.format("p")}), a.depth + 1
      FROM above a JOIN runs p ON p.id = a.parent WHERE a.depth < {MAX_TREE_DEPTH}
  ) SELECT max(depth) FROM above),
  (SELECT count(*) FROM runs c WHERE c.parent_run_id = r.id AND c.status IN ('queued', 'running', 'waiting_tool')),
  (SELECT count(*) FROM runs c WHERE c.parent_run_id = r.id),
  (SELECT count(*) FROM sessions s WHERE s.parent_run_id = r.id)
FROM runs r WHERE r.id = ?
"""


class SqliteSubmit:
    """SQLite statements for submitting runs."""

    _cursor: sqlite3.Cursor

    def count_queued(self, workspaces: Sequence[str]) -> Callable[[], dict[str, int]]:
        """Count the queued runs of each workspace, and return a function that gets the result."""
        counts = {each: self._cursor.execute(COUNT_QUEUED, (each,)).fetchall()[0][0] for each in workspaces}
        return lambda: counts

    def lock_for_submit(self, sessions: Sequence[str]) -> Callable[[], dict[str, SubmitSession]]:
        """Read the sessions with their counters and workspace limits."""
        rows = [*self._cursor.execute(SESSION, (session,)).fetchall() for session in sessions]
        return lambda: {row[0]: submit_session_from_row(row) for row in rows}

    def reserve_keys(self, keys: Sequence[IdempotencyKeyRow]) -> dict[tuple[str, str], IdempotencyKeyRow]:
        """Reserve idempotency keys and return those that already existed."""
        existing = {}
        for key in keys:
            if not self._cursor.execute(RESERVE_KEY, key).rowcount:
                row = self._cursor.execute(EXISTING_KEY, key[:2]).fetchone()
                existing[(key.workspace_id, key.key)] = IdempotencyKeyRow(*row)
        return existing

    def lock_rates(self, workspaces: Sequence[str]) -> tuple[dict[str, int], int]:
        """Return each workspace's rate limit state and the current time, in microseconds."""
        rows = ((name, self._cursor.execute(RATE, (name,)).fetchone()) for name in workspaces)
        return {name: 0 if row is None else row[0] for name, row in rows}, now_us()

    def save_rates(self, full_at: Mapping[str, int]) -> None:
        """Save the workspaces' rate limit state."""
        self._cursor.executemany(SAVE_RATE, list(full_at.items()))

    def read_parents(self, runs: Sequence[str]) -> dict[str, ParentRow]:
        """Read parent runs with their depth and child counts."""
        rows = [self._cursor.execute(PARENT, (run,)).fetchone() for run in runs]
        return {row[0]: ParentRow(row[1], row[2], bool(row[3]), bool(row[4]), *row[5:]) for row in rows if row}

    def insert_runs(self, runs: Sequence[RunRow]) -> Callable[[], dict[str, InsertedRun]]:
        """Insert runs and their events and update the session and workspace counters."""
        now = now_us()
        results = {run.id: self._insert(run, now) for run in runs}
        for session, count in Counter(run.session_id for run in runs).items():
            front = sum(run.front for run in runs if run.session_id == session)
            self._cursor.execute(COUNT_SESSION, (count - front, front, count, count, session))
        for workspace, count in Counter(run.workspace_id for run in runs).items():
            self._cursor.execute(COUNT_WORKSPACE, (workspace, count))
        return lambda: results

    def _insert(self, run: RunRow, now: int) -> InsertedRun:
        due = None
        if run.due_at is not None:
            due = to_us(run.due_at)
        elif run.delay_us is not None:
            due = now + run.delay_us
        deferred = due is not None and due > now
        deadline = None if run.deadline_at is None else to_us(run.deadline_at)
        start_by = None if run.start_timeout_us is None else max(due or now, now) + run.start_timeout_us
        self._cursor.execute(
            INSERT_RUN,
            (
                run.id, run.session_id, run.workspace_id, run.parent_run_id, run.position, run.run_class,
                run.class_rank, run.input, run.metadata, deferred, due, run.timeout_ms, deadline, run.max_retries,
                run.order_mode, start_by, run.idle_timeout_ms, run.step_timeout_ms, run.retry, run.recovery_strategy,
                run.recovery_max_attempts, run.priority, run.options, run.actor, now, now,
            ),
        )  # fmt: skip
        self._cursor.execute(INSERT_EVENT, (run.session_id, run.number, run.id, run.data, now))
        due_in = timedelta(microseconds=due - now) if deferred and due is not None else None
        return InsertedRun(
            from_us(now), None if due is None else from_us(due), due_in, None if start_by is None else from_us(start_by)
        )
