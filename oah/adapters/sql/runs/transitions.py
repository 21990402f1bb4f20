"""Change the status of runs, together with their events, queue counters, metrics, log lines and session closing.

Every status change is made here, except for the start and settle statements that each dialect tunes for dispatch. The
caller locks the sessions, reads the runs under those locks and decides which change applies.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from sqlalchemy import or_, select, update

from oah.adapters.sql.columns import now
from oah.adapters.sql.db.portable import UPDATE_RUN
from oah.adapters.sql.db.rows import decode_holds
from oah.adapters.sql.db.run_log import RunDecision
from oah.adapters.sql.db.transaction import HotTransaction, NewEvent, Transaction
from oah.adapters.sql.schema.runs import runs, sessions
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.event import EventType
from oah.core.model.runs.run import OrderMode, RecoveryState, Run, RunStatus, StartReason, StopReason
from oah.core.model.sessions.backoff import is_held_for_retry
from oah.core.model.sessions.session import HoldReason, SessionState

_STRATEGIES = {StartReason.RETRIED: "retry", StartReason.REQUEUED: "manual", StartReason.RELEASED: "release"}
_NO_OWNER = dict.fromkeys(("worker_id", "claim_token"))
_NOT_STARTED = dict.fromkeys(("started_at", "ended_at", "cancel_requested_at", "cancel_requested_by", "stop_reason"))


@dataclass(frozen=True, slots=True)
class RunTransition:
    """One run's part of a transition.

    Attributes:
        run: The run before the transition.
        data: Data of the transition's event.
        columns: Values for this run's row.
        strategy: The recovery strategy, if the run has lost its worker.
        cause: The reason for the log, if the event has none.
    """

    run: Run
    data: Mapping[str, Any]
    columns: Mapping[str, Any] = field(default_factory=dict)
    strategy: str | None = None
    cause: str | None = None


def end(transaction: Transaction, changes: Sequence[RunTransition], status: RunStatus, **columns: Any) -> list[int]:
    """End queued or active runs and return their event numbers. A closing session closes with its last run."""
    values = {**_NO_OWNER, "deferred": False, "ended_at": now(), **columns}
    numbers = _apply(transaction, changes, status, EventType(f"run.{status}"), values)
    transaction.ended_runs += [(status, change.run.run_class) for change in changes]
    logged = (each for each in changes if status is not RunStatus.CANCELLED or each.strategy)
    transaction.decisions += [_describe_end(each, status) for each in logged]
    close_empty_sessions(transaction, {change.run.session_id for change in changes})
    return numbers


def requeue(
    transaction: HotTransaction, changes: Sequence[RunTransition], reason: StartReason, **columns: Any
) -> list[int]:
    """Return active or finished runs to the queue and return their event numbers."""
    kind = EventType.RUN_RELEASED if reason is StartReason.RELEASED else EventType.RUN_QUEUED
    values = {**_NO_OWNER, **_NOT_STARTED, "queued_reason": reason, **columns}
    transaction.decisions += [_describe_requeue(each, reason) for each in changes]
    return _apply(transaction, changes, RunStatus.QUEUED, kind, values)


def _describe_end(change: RunTransition, status: RunStatus) -> RunDecision:
    is_quarantined = change.columns.get("recovery_state") == RecoveryState.QUARANTINED
    return RunDecision(
        run=change.run,
        worker_id=change.run.worker_id,
        decision="quarantined" if is_quarantined else status.value,
        strategy=change.strategy or "none",
        reason=str(change.data.get("reason") or change.data.get("error", {}).get("code", status.value)),
        is_recovery=change.strategy is not None,
    )


def _describe_requeue(change: RunTransition, reason: StartReason) -> RunDecision:
    # A manual requeue's own reason is an operator's free text, which the audit log has.
    cause = (
        "manual_requeue" if reason is StartReason.REQUEUED else change.data.get("reason", change.cause or reason.value)
    )
    return RunDecision(
        run=change.run,
        worker_id=change.run.worker_id,
        decision="requeued",
        strategy=change.strategy or _STRATEGIES[reason],
        reason=change.columns.get("error_code") or cause,
        message=change.columns.get("error_message"),
        is_recovery=change.strategy is not None,
    )


def move_to_end(transaction: Transaction, rows: Sequence[Any], **columns: Any) -> None:
    """Make deferred runs eligible at the end of their queues. Each row has `id`, `session_id` and `position`.

    A run that is already last keeps its position, by which a restart recognizes a session's first run.
    """
    connection = transaction.connection
    counts = Counter(row.session_id for row in rows)
    ends = dict(
        connection.execute(select(sessions.c.id, sessions.c.next_position).where(sessions.c.id.in_(counts))).all()
    )
    behind = [row for row in rows if counts[row.session_id] > 1 or row.position != ends[row.session_id] - 1]
    allocated = transaction.allocate_positions([row.session_id for row in behind])
    positions = {row.id: position for row, position in zip(behind, allocated, strict=True)}
    values = {"deferred": False, "queued_at": now(), **columns}
    changes = [{"run": row.id, "position": positions.get(row.id, row.position), **values} for row in rows]
    transaction.hot.execute_many(UPDATE_RUN, changes)()


def wait(transaction: HotTransaction, run: Run, data: Mapping[str, Any]) -> int:
    """Mark an active run as waiting, keeping its owner, and return the event number."""
    return wait_all(transaction, [RunTransition(run, data)])[0]


def wait_all(transaction: HotTransaction, changes: Sequence[RunTransition]) -> list[int]:
    """Mark active runs as waiting, and return their event numbers."""
    return _apply(transaction, changes, RunStatus.WAITING_TOOL, EventType.RUN_WAITING_TOOL, {})


def resume(transaction: HotTransaction, run: Run, data: Mapping[str, Any]) -> int:
    """Mark a waiting run as running and return the event number."""
    return resume_all(transaction, [RunTransition(run, data)])[0]


def resume_all(transaction: HotTransaction, changes: Sequence[RunTransition]) -> list[int]:
    """Mark waiting runs as running, and return their event numbers."""
    return _apply(transaction, changes, RunStatus.RUNNING, EventType.RUN_RESUMED, {})


def request_stop(transaction: Transaction, run_id: RunId, *, by: str, reason: StopReason) -> None:
    """Record a stop request on an active run.

    The first request wins, except that a cancellation overrides a per-attempt timeout, which would allow a retry.
    """
    overridable = [] if reason.is_attempt_timeout else [each for each in StopReason if each.is_attempt_timeout]
    transaction.connection.execute(
        update(runs)
        .where(runs.c.id == run_id, or_(runs.c.cancel_requested_at.is_(None), runs.c.stop_reason.in_(overridable)))
        .values(cancel_requested_at=now(), cancel_requested_by=by, stop_reason=reason)
    )


def close_session(transaction: Transaction, session_id: SessionId) -> None:
    """Close a session to new runs. It stays `closing` until its last run ends."""
    transaction.connection.execute(
        update(sessions)
        .where(sessions.c.id == session_id, sessions.c.state == SessionState.OPEN)
        .values(state=SessionState.CLOSING)
    )
    close_empty_sessions(transaction, [session_id])


def close_empty_sessions(transaction: Transaction, session_ids: Collection[SessionId]) -> None:
    """Move sessions from `closing` to `closed` if they have no queued or active runs."""
    if not session_ids:
        return
    c = sessions.c
    rows = transaction.connection.execute(select(c.id, c.state, c.queued_count).where(c.id.in_(session_ids)))
    drained = [row.id for row in rows if row.state == "closing" and row.queued_count == 0]
    if drained and (empty := set(drained).difference(transaction.hot.active_sessions(drained))):
        transaction.connection.execute(update(sessions).where(c.id.in_(empty)).values(state="closed", closed_at=now()))


def clear_backoff_for_run(transaction: Transaction, run: Run) -> bool:
    """Remove the session's backoff hold if it is for this run's retry. Returns True if that removed the last hold."""
    if run.due_at is None or run.order_mode is not OrderMode.STRICT:
        return False
    holds = decode_holds(transaction.read_queue_state(run.session_id).holds)
    return is_held_for_retry(holds, run.due_at) and clear_backoff(transaction, run.session_id)


def clear_backoff(transaction: Transaction, session_id: SessionId) -> bool:
    """Remove the session's backoff hold. Returns True if that removed the last hold."""
    holds = transaction.read_queue_state(session_id).holds
    left = {name: end for name, end in holds.items() if name != HoldReason.BACKOFF.value}
    if left != holds:
        transaction.hot.set_holds(session_id, left)
    return left != holds and not left


def _apply(
    transaction: HotTransaction,
    changes: Sequence[RunTransition],
    status: RunStatus,
    kind: EventType,
    values: Mapping[str, Any],
) -> list[int]:
    if not changes:
        return []
    rows = [{"run": change.run.id, "status": status, **values, **change.columns} for change in changes]
    transaction.hot.execute_many(UPDATE_RUN, rows)
    deltas: Counter[tuple[SessionId, WorkspaceId]] = Counter()
    for run in (change.run for change in changes):
        deltas[run.session_id, run.workspace_id] += (status is RunStatus.QUEUED) - (run.status is RunStatus.QUEUED)
    transaction.adjust_queued_counts({key: delta for key, delta in deltas.items() if delta})
    return transaction.append_events(
        [NewEvent(each.run.session_id, kind, each.run.id, each.run.attempt, each.data) for each in changes]
    )
