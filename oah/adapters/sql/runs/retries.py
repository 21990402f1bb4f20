"""End a failed attempt and queue its retry in one transaction.

As for a settle, the run must be active with a matching attempt and token. The retry is also rejected if no retries are
left, if the run has a stop request other than a per-attempt timeout, or if it would start at or after the run's
deadline by the database clock. The attempt's outcome then becomes the run's final outcome.
"""

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import bindparam, select

from oah.adapters.sql.columns import MICROSECOND, age_us, from_us, now
from oah.adapters.sql.db.constant import Statement
from oah.adapters.sql.db.documents import HOME
from oah.adapters.sql.db.portable import UPDATE_ATTEMPT, UPDATE_SESSION
from oah.adapters.sql.db.rows import session_from_row
from oah.adapters.sql.db.statements import SettleRow
from oah.adapters.sql.db.transaction import HotTransaction, NewEvent
from oah.adapters.sql.runs import transitions
from oah.adapters.sql.runs.fences import DELETE_OWNER, UPDATE_OWNER
from oah.adapters.sql.runs.runs import find_fenced_runs
from oah.adapters.sql.schema.runs import ATTEMPT_TIMEOUT_REASONS, runs
from oah.core.model.runs.event import EventType
from oah.core.model.runs.run import OrderMode, ReadyClass, Run, StartReason
from oah.core.model.sessions.session import HoldReason
from oah.ports.store.types import DeferredRun, RetryPlan, RunFence

_READ_DUE_TIME = Statement(
    select(
        runs.c.status, runs.c.deferred, runs.c["class"].label("run_class"), age_us(runs.c.due_at).label("age")
    ).where(runs.c.id == bindparam("run"))
)


@dataclass(frozen=True, slots=True)
class QueuedRetry:
    """Result of queuing a retry: the last event number and any deferred run to enqueue in the broker."""

    number: int
    due: DeferredRun | None


def queue_retries(
    transaction: HotTransaction, requests: Mapping[RunFence, tuple[SettleRow, RetryPlan]]
) -> dict[RunFence, QueuedRetry]:
    """Queue runs for another attempt, and return the accepted retries. A rejected retry changes nothing."""
    if not requests:
        return {}
    active = find_fenced_runs(transaction, requests)
    queue_states = transaction.hot.read_queue_states(sorted({fence.session_id for fence in requests}))
    changes: dict[RunFence, transitions.RunTransition] = {}
    announcements = []
    for fence, run in active.items():
        row, plan = requests[fence]
        state = queue_states[run.session_id]
        due_us = state.now_us + plan.delay // MICROSECOND
        if not _can_retry(run, plan, due_us):
            continue
        announcements.append(_build_announcement(run, row, plan))
        changes[fence] = _build_transition(run, row, plan, due_us)
        _end_attempt(transaction, row, from_us(state.now_us))  # the timestamp from which the delay counts
        if run.order_mode is OrderMode.STRICT:
            transaction.hot.set_holds(run.session_id, {**state.holds, HoldReason.BACKOFF.value: due_us})
    transaction.defer_events(announcements)
    numbers = transitions.requeue(transaction, list(changes.values()), StartReason.RETRIED)
    deferred = {
        fence: defer_due_time(transaction, fence) for fence, each in changes.items() if each.columns["deferred"]
    }
    return {
        fence: QueuedRetry(number, deferred[fence]() if fence in deferred else None)
        for fence, number in zip(changes, numbers, strict=True)
    }


def defer_due_time(transaction: HotTransaction, fence: RunFence) -> Callable[[], DeferredRun | None]:
    """Queue a query for a run's due time, and return a function that reads the result.

    That function returns the data for scheduling the run in Redis, or None unless the run is queued and deferred.
    """
    rows = transaction.hot.execute(_READ_DUE_TIME, run=fence.run_id)

    def describe() -> DeferredRun | None:
        row = next((each for each in rows() if each.status == "queued" and each.deferred), None)
        if row is None:
            return None
        session = session_from_row(transaction.sessions[fence.session_id])
        return DeferredRun(
            session_id=fence.session_id,
            run_id=fence.run_id,
            lane=session.lane,
            workspace_id=session.workspace_id,
            ready_class=ReadyClass(row.run_class),
            due_in=timedelta(microseconds=max(0, -(row.age or 0))),
        )

    return describe


def _can_retry(run: Run, plan: RetryPlan, due_us: int) -> bool:
    if run.cancel_requested_at is not None and run.stop_reason not in ATTEMPT_TIMEOUT_REASONS:
        return False
    if run.failed_attempts >= plan.max_retries:
        return False
    return run.deadline_at is None or run.deadline_at > from_us(due_us)


def _build_announcement(run: Run, row: SettleRow, plan: RetryPlan) -> NewEvent:
    data = {
        **json.loads(row.data),
        "failed_attempts": run.failed_attempts + 1,
        "max_retries": plan.max_retries,
        "delay_seconds": plan.delay.total_seconds(),
        "order": run.order_mode,
    }
    return NewEvent(run.session_id, EventType.RUN_RETRYING, run.id, run.attempt, data)


def _build_transition(run: Run, row: SettleRow, plan: RetryPlan, due_us: int) -> transitions.RunTransition:
    deferred = run.order_mode is not OrderMode.STRICT
    columns: dict[str, Any] = {
        "start_by": None,
        "deferred": deferred,
        "due_at": from_us(due_us),
        "queued_at": now(),
        "failed_attempts": run.failed_attempts + 1,
        "max_retries": plan.max_retries,
        "exit_code": row.exit_code,
        "error_code": row.error_code,
        "error_message": row.error_message,
    }
    if deferred:
        columns["dispatched_epoch"] = ""  # lets the relay enqueue the run if the settler does not
    return transitions.RunTransition(run, {"position": run.position, "retried": True}, columns)


def _end_attempt(transaction: HotTransaction, row: SettleRow, ended_at: datetime) -> None:
    execute = transaction.hot.execute
    ended: dict[str, Any] = {
        "ended_at": ended_at,
        "outcome": row.status,
        "agent": row.agent,
        "recording_blob": row.recording_blob,
    }
    attempt_fields = {"agent_reason": row.agent_reason, "home": row.home_mode}
    ended.update({name: value for name, value in attempt_fields.items() if value is not None})
    execute(UPDATE_ATTEMPT, run=row.run_id, number=row.attempt, **ended)
    home = row.home and HOME.over_session(transaction.sessions[row.session_id], json.loads(row.home))
    session_fields = {"session_ref": row.session_ref, "home": home}
    changed = {name: value for name, value in session_fields.items() if value is not None}
    if changed:
        execute(UPDATE_SESSION, session=row.session_id, **changed)
    if row.keep_owner:
        execute(UPDATE_OWNER, session=row.session_id, token=row.token, parked=True)
    else:
        execute(DELETE_OWNER, session=row.session_id, token=row.token)
