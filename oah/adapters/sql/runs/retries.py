"""End a failed attempt and queue its retry in one transaction.

As for a settle, the run must be active with a matching attempt and token. The retry is also rejected if no retries are
left, if the run has a stop request other than a per-attempt timeout, or if it would start at or after the run's
deadline by the database clock. The attempt's outcome then becomes the run's final outcome.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import delete, select, update

from oah.adapters.sql.columns import MICROSECOND, age_us, from_us, now
from oah.adapters.sql.db.rows import session_from_row
from oah.adapters.sql.db.statements import SettleRow
from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.runs import transitions
from oah.adapters.sql.runs.runs import find_fenced_run
from oah.adapters.sql.schema.runs import ATTEMPT_TIMEOUT_REASONS, run_attempts, runs, session_owners, sessions
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.event import EventType
from oah.core.model.runs.run import OrderMode, ReadyClass, Run, StartReason
from oah.core.model.sessions.session import HoldReason
from oah.ports.store.types import DeferredRun, RetryPlan, RunFence


@dataclass(frozen=True, slots=True)
class QueuedRetry:
    """Result of queuing a retry: the last event number and any deferred run to enqueue in the broker."""

    number: int
    due: DeferredRun | None


def queue_retry(transaction: Transaction, fence: RunFence, row: SettleRow, plan: RetryPlan) -> QueuedRetry | None:
    """Queue the run for another attempt, or return None without changes if the retry is rejected."""
    run = find_fenced_run(transaction, fence)
    if run is None:
        return None
    queue_state = transaction.read_queue_state(run.session_id)
    due_us = queue_state.now_us + plan.delay // MICROSECOND
    if not _can_retry(run, plan, due_us):
        return None
    strict = run.order_mode is OrderMode.STRICT
    number = _requeue_run(transaction, run, row, plan, due_us)
    _end_attempt(transaction, row, from_us(queue_state.now_us))  # the timestamp from which the delay counts
    if strict:
        transaction.hot.set_holds(run.session_id, {**queue_state.holds, HoldReason.BACKOFF.value: due_us})
    return QueuedRetry(number, None if strict else find_deferred_run(transaction, row.session_id, row.run_id))


def find_deferred_run(transaction: Transaction, session_id: str, run_id: str) -> DeferredRun | None:
    """Return the data needed to enqueue a deferred run in the broker, or None if it is not deferred."""
    columns = (runs.c.workspace_id, runs.c["class"].label("run_class"), age_us(runs.c.due_at).label("age"))
    statement = select(*columns).where(runs.c.id == run_id, runs.c.status == "queued", runs.c.deferred)
    row = transaction.connection.execute(statement).first()
    if row is None:
        return None
    return DeferredRun(
        session_id=SessionId(session_id),
        run_id=RunId(run_id),
        lane=session_from_row(transaction.sessions[session_id]).lane,
        workspace_id=WorkspaceId(row.workspace_id),
        ready_class=ReadyClass(row.run_class),
        due_in=timedelta(microseconds=max(0, -(row.age or 0))),
    )


def _can_retry(run: Run, plan: RetryPlan, due_us: int) -> bool:
    if run.cancel_requested_at is not None and run.stop_reason not in ATTEMPT_TIMEOUT_REASONS:
        return False
    if run.failed_attempts >= plan.max_retries:
        return False
    return run.deadline_at is None or run.deadline_at > from_us(due_us)


def _requeue_run(transaction: Transaction, run: Run, row: SettleRow, plan: RetryPlan, due_us: int) -> int:
    data = {
        **json.loads(row.data),
        "failed_attempts": run.failed_attempts + 1,
        "max_retries": plan.max_retries,
        "delay_seconds": plan.delay.total_seconds(),
        "order": run.order_mode,
    }
    transaction.append_event(run.session_id, EventType.RUN_RETRYING, run_id=run.id, attempt=run.attempt, data=data)
    deferred = run.order_mode is not OrderMode.STRICT
    columns: dict[str, Any] = {
        "start_by": None,
        "deferred": deferred,
        "due_at": from_us(due_us),
        "queued_at": now(),
        "failed_attempts": runs.c.failed_attempts + 1,
        "max_retries": plan.max_retries,
        "exit_code": row.exit_code,
        "error_code": row.error_code,
        "error_message": row.error_message,
    }
    if deferred:
        columns["dispatched_epoch"] = ""  # lets the relay enqueue the run if the settler does not
    change = transitions.RunTransition(run, {"position": run.position, "retried": True})
    return transitions.requeue(transaction, [change], StartReason.RETRIED, **columns)[0]


def _end_attempt(transaction: Transaction, row: SettleRow, ended_at: datetime) -> None:
    connection = transaction.connection
    attempt = (run_attempts.c.run_id == row.run_id, run_attempts.c.attempt == row.attempt)
    ended: dict[str, Any] = {
        "ended_at": ended_at,
        "outcome": row.status,
        "agent": row.agent,
        "recording_blob": row.recording_blob,
    }
    attempt_fields = {"agent_reason": row.agent_reason, "home": row.home_mode}
    ended.update({name: value for name, value in attempt_fields.items() if value is not None})
    connection.execute(update(run_attempts).where(*attempt).values(**ended))
    session_fields = {"session_ref": row.session_ref, "home": None if row.home is None else json.loads(row.home)}
    changed = {name: value for name, value in session_fields.items() if value is not None}
    if changed:
        connection.execute(update(sessions).where(sessions.c.id == row.session_id).values(**changed))
    owner = (session_owners.c.session_id == row.session_id, session_owners.c.claim_token == row.token)
    if row.keep_owner:
        connection.execute(update(session_owners).where(*owner).values(parked=True))
    else:
        connection.execute(delete(session_owners).where(*owner))
