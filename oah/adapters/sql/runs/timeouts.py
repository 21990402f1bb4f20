"""Enforce the timeouts that workers do not monitor: those of queued runs and of steps.

Candidates are found through partial indexes in bounded batches, using the database clock, and are updated under their
session's lock.
"""

from collections.abc import Callable
from typing import Any

from sqlalchemy import select, text, update

from oah.adapters.sql.columns import age_us, now
from oah.adapters.sql.db.decoding import decode_readable
from oah.adapters.sql.db.rows import run_from_row
from oah.adapters.sql.db.transaction import Repository, Transaction, build_write_result
from oah.adapters.sql.runs import transitions
from oah.adapters.sql.schema.runs import run_steps, runs
from oah.core.model.ids import RunId, SessionId
from oah.core.model.runs.run import Run, RunStatus, StopReason
from oah.core.model.runs.step import StepKind, StepOutcome
from oah.core.model.runs.timeout import TimeoutReason
from oah.errors import Unavailable
from oah.ports.store.runs.steps import ExpiredRun, OverdueStep

ROWS_PER_TRANSACTION = 25
TIMEOUT_ACTOR = "time-out"
"""Actor recorded on stop requests caused by a timeout."""
_REASONS = {StepKind.MODEL.value: StopReason.MODEL_TIMEOUT, StepKind.WAIT.value: StopReason.WAIT_TIMEOUT}
_EXPIRED = """
SELECT id, session_id FROM (SELECT id, session_id FROM runs WHERE status = 'queued' AND start_by <= {now}
  ORDER BY start_by LIMIT :limit) AS a
UNION
SELECT id, session_id FROM (SELECT id, session_id FROM runs WHERE status = 'queued' AND deadline_at <= {now}
  ORDER BY deadline_at LIMIT :limit) AS b
"""
_OVERDUE = """
SELECT s.run_id, s.number, r.session_id FROM (SELECT run_id, number FROM run_steps
  WHERE ended_at IS NULL AND deadline_at <= {now} ORDER BY deadline_at LIMIT :limit) AS s JOIN runs r ON r.id = s.run_id
"""


class TimeoutRepository(Repository):
    """Timeout enforcement, called by the leader. Implements `TimeoutStore`, which documents the methods."""

    def expire_queued(self, *, limit: int, should_continue: Callable[[], bool] = lambda: True) -> list[ExpiredRun]:
        # The runs that are longest overdue come first.
        rows = self._find_due_rows(_EXPIRED, limit)
        return self._apply(rows, lambda transaction, row: _expire_if_overdue(transaction, row.id), should_continue)

    def stop_overdue(self, *, limit: int, should_continue: Callable[[], bool] = lambda: True) -> list[OverdueStep]:
        # A step of an ended attempt is closed without a stop.
        rows = self._find_due_rows(_OVERDUE, limit)
        return self._apply(
            rows, lambda transaction, row: _stop_overdue_step(transaction, row.run_id, row.number), should_continue
        )

    def _apply[T](
        self, rows: list[Any], change: Callable[[Transaction, Any], T | None], should_continue: Callable[[], bool]
    ) -> list[T]:
        """Change the rows in short transactions, so that no submit waits long for a session's lock."""
        rows.sort(key=lambda row: row.session_id)
        done: list[T] = []
        for start in range(0, len(rows), ROWS_PER_TRANSACTION):
            if start and not should_continue():
                break
            batch = rows[start : start + ROWS_PER_TRANSACTION]
            try:
                with self._transaction(SessionId(row.session_id) for row in batch) as transaction:
                    found = [change(transaction, row) for row in batch]
            except Unavailable:
                if not done:
                    raise
                break  # The caller must still announce the committed changes. Its next call meets the error again.
            done += [each for each in found if each is not None]
        return done

    def _find_due_rows(self, statement: str, limit: int) -> list[Any]:
        # A subquery is evaluated once and can bound an index scan. A bare volatile function is evaluated per row.
        clock = "(SELECT clock_timestamp())" if self._database.dialect == "postgresql" else "(SELECT now_us())"
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            return list(connection.execute(text(statement.format(now=clock)), {"limit": limit}))


def _find_run(transaction: Transaction, run_id: RunId) -> Run | None:
    found = transaction.hot.read_runs([run_id]).get(run_id)
    return None if found is None else next(iter(decode_readable(run_from_row, [found])), None)


def _to_optional_int(value: Any) -> int | None:
    """Convert a number from SQL to an integer, and keep NULL as None."""
    return None if value is None else int(value)


def _expire_if_overdue(transaction: Transaction, run_id: RunId) -> ExpiredRun | None:
    run = _find_run(transaction, run_id)
    if run is None or run.status is not RunStatus.QUEUED:
        return None
    ages = select(age_us(runs.c.start_by), age_us(runs.c.deadline_at)).where(runs.c.id == run_id)
    start_age_us, deadline_age_us = map(_to_optional_int, transaction.connection.execute(ages).one())
    if deadline_age_us is not None and deadline_age_us >= 0:
        return _time_out_run(transaction, run, TimeoutReason.DEADLINE)
    if start_age_us is None or start_age_us < 0:
        return None
    if run.attempt == 0:
        return _time_out_run(transaction, run, TimeoutReason.START)
    transaction.connection.execute(update(runs).where(runs.c.id == run_id).values(start_by=None))
    return None


def _time_out_run(transaction: Transaction, run: Run, reason: TimeoutReason) -> ExpiredRun:
    error = reason.error
    unheld = transitions.clear_backoff_for_run(transaction, run)
    change = transitions.RunTransition(run, {"error": {"code": error.code, "message": error.message}})
    [number] = transitions.end(
        transaction, [change], RunStatus.TIMED_OUT, error_code=error.code, error_message=error.message
    )
    ended = _find_run(transaction, run.id)
    assert ended is not None  # just written
    result = build_write_result(
        transaction.read_queue_state(run.session_id), applied=True, status=ended.status, number=number
    )
    return ExpiredRun(ended, reason, result, unheld=unheld)


def _stop_overdue_step(transaction: Transaction, run_id: RunId, number: int) -> OverdueStep | None:
    conditions = (run_steps.c.run_id == run_id, run_steps.c.number == number, run_steps.c.ended_at.is_(None))
    step = transaction.connection.execute(select(run_steps.c.kind, run_steps.c.attempt).where(*conditions)).first()
    run = _find_run(transaction, run_id)
    if step is None or run is None:
        return None
    is_current_attempt = run.status.active and run.attempt == step.attempt
    outcome = StepOutcome.TIMED_OUT if is_current_attempt else StepOutcome.ABANDONED
    transaction.connection.execute(update(run_steps).where(*conditions).values(ended_at=now(), outcome=outcome.value))
    if not is_current_attempt or run.cancel_requested_at is not None:
        return None
    reason = _REASONS.get(step.kind, StopReason.STEP_TIMEOUT)
    transitions.request_stop(transaction, run_id, by=TIMEOUT_ACTOR, reason=reason)
    return OverdueStep(run_id, run.session_id, number, reason, run.worker_id)
