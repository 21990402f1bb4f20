"""Requeue finished runs within a transaction that has locked their sessions.

The statements are batched because an operator may requeue thousands of runs.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from sqlalchemy import Connection, bindparam, case, func, insert, select, update

from oah.adapters.sql.aggregate import Transaction, pick_columns
from oah.adapters.sql.audits import build_audit_entry, write_audit_entries
from oah.adapters.sql.columns import now
from oah.adapters.sql.letters import mark_redriven
from oah.adapters.sql.rows import RUN_COLUMNS, run_from_row, session_from_row
from oah.adapters.sql.runs import clear_backoff
from oah.adapters.sql.tables import run_events, run_steps, runs, sessions
from oah.core.model.event import EventType
from oah.core.model.ids import RunId, SessionId
from oah.core.model.run import ReadyClass, RecoveryState, Run, RunStatus
from oah.core.model.session import SessionState
from oah.errors import Conflict
from oah.ports.requeue import RequeueOutcome, RequeueResult
from oah.ports.store import AcceptedRun


@dataclass(frozen=True, slots=True)
class RequeueOrigin:
    """The actor, reason and job behind a manual requeue."""

    by: str
    reason: str | None = None
    job_id: str | None = None

    @property
    def data(self) -> dict[str, Any]:
        """Fields to include in events, steps and audit entries."""
        more = {"reason": self.reason, "job_id": self.job_id}
        return {"requeued_by": self.by, **{name: value for name, value in more.items() if value is not None}}


def get_session_states(transaction: Transaction) -> dict[SessionId, SessionState]:
    """Return the state of each locked session."""
    return {session.id: session.state for session in map(session_from_row, transaction.sessions.values())}


def check_requeue(run_id: RunId, run: Run | None, states: Mapping[SessionId, SessionState]) -> RequeueResult:
    """Decide whether a run can be requeued.

    A run whose session is missing from `states` was created after the initial read and is reported as not found.
    """
    if run is None or run.session_id not in states:
        return RequeueResult(run_id, RequeueOutcome.NOT_FOUND)
    if not run.status.terminal:
        return RequeueResult(run_id, RequeueOutcome.INVALID_STATUS, run=run)
    if states[run.session_id] is not SessionState.OPEN:
        return RequeueResult(run_id, RequeueOutcome.SESSION_CLOSED, run=run)
    return RequeueResult(run_id, RequeueOutcome.REQUEUED, run=run)


def requeue_locked_run(transaction: Transaction, run: Run, *, by: str, reason: str | None = None) -> AcceptedRun:
    """Requeue one run that was read under its session's lock, or raise `Conflict`."""
    states = get_session_states(transaction)
    match check_requeue(run.id, run, states).outcome:
        case RequeueOutcome.INVALID_STATUS:
            raise Conflict(f"run {run.id} is {run.status}, not ended", code="run_requeue_invalid_status")
        case RequeueOutcome.SESSION_CLOSED:
            raise Conflict(f"session {run.session_id} is {states[run.session_id]}", code="session_closed")
        case _:
            pass
    [accepted] = requeue_locked_runs(transaction, [run], RequeueOrigin(by, reason))
    row = transaction.connection.execute(select(*pick_columns(runs, RUN_COLUMNS)).where(runs.c.id == run.id)).one()
    return replace(accepted, run=run_from_row(row))


def requeue_locked_runs(transaction: Transaction, found: Sequence[Run], wish: RequeueOrigin) -> list[AcceptedRun]:
    """Append finished runs to the queues of their locked, open sessions, in the given order.

    Each run's failure and recovery counters are added to `recovery.total` and reset. It gets a step, an event and an
    audit entry, and any dead letter is marked redriven. The returned runs are updated in memory rather than reread.
    """
    if not found:
        return []
    connection = transaction.connection
    for session_id in {run.session_id for run in found}:
        if session_from_row(transaction.sessions[session_id]).holds:
            clear_backoff(transaction, session_id)  # a manual requeue skips the retry backoff
    letters = mark_redriven(transaction, [run.id for run in found], by=wish.by)
    numbers = _SequenceAllocator(connection, {run.session_id for run in found})
    events: list[dict[str, Any]] = []
    webhook_events: list[tuple[str, int]] = []
    rows: list[dict[str, Any]] = []
    event_data: dict[RunId, dict[str, Any]] = {}
    last: dict[RunId, int] = {}
    for run in found:
        if (letter := letters.get(run.id)) is not None:
            data = {"dead_letter_id": letter, "kind": "run", "by": wish.by}
            events.append(
                _build_event_row(
                    run, EventType.DEAD_LETTER_REDRIVEN, numbers.allocate_event_number(run.session_id), data
                )
            )
            webhook_events.append((run.session_id, events[-1]["number"]))
        position = numbers.allocate_position(run.session_id)
        event_data[run.id] = {**wish.data, "position": position, "previous_status": run.status.value}
        last[run.id] = numbers.allocate_event_number(run.session_id)
        events.append(_build_event_row(run, EventType.RUN_QUEUED, last[run.id], event_data[run.id]))
        rows.append({"the_run": run.id, "new_position": position, "new_recovery": _build_recovery_record(run, wish.by)})
    connection.execute(_build_requeue_update(), rows)
    connection.execute(insert(run_events).values(at=now()), events)
    transaction.hot.enqueue_webhook_deliveries(webhook_events)
    numbers.write(connection)
    _adjust_workspace_counts(transaction, found)
    _insert_requeue_steps(connection, found, event_data)
    _audit_requeues(connection, found, event_data, letters, wish)
    lanes = {run.session_id: session_from_row(transaction.sessions[run.session_id]).lane for run in found}
    return [
        AcceptedRun(
            replace(run, status=RunStatus.QUEUED, position=event_data[run.id]["position"], ended_at=None, error=None),
            lanes[run.session_id],
            ReadyClass(run.run_class.value),
            None,
            last[run.id],
        )
        for run in found
    ]


class _SequenceAllocator:
    """In-memory allocator of queue positions and event numbers for locked sessions."""

    def __init__(self, connection: Connection, ids: Iterable[SessionId]) -> None:
        statement = select(sessions.c.id, sessions.c.next_position, sessions.c.event_seq).where(
            sessions.c.id.in_(list(ids))
        )
        self._next = {row.id: [row.next_position, row.event_seq] for row in connection.execute(statement)}
        self._added: Counter[SessionId] = Counter()

    def allocate_position(self, session_id: SessionId) -> int:
        """Allocate a queue position and count one more queued run."""
        self._added[session_id] += 1
        taken: int = self._next[session_id][0]
        self._next[session_id][0] += 1
        return taken

    def allocate_event_number(self, session_id: SessionId) -> int:
        """Allocate an event number."""
        self._next[session_id][1] += 1
        return int(self._next[session_id][1])

    def write(self, connection: Connection) -> None:
        """Write the updated counters to the session rows."""
        connection.execute(
            update(sessions)
            .where(sessions.c.id == bindparam("the_session"))
            .values(
                next_position=bindparam("next"),
                event_seq=bindparam("last"),
                queued_count=sessions.c.queued_count + bindparam("added"),
            ),
            [
                {"the_session": session_id, "next": position, "last": number, "added": self._added[session_id]}
                for session_id, (position, number) in sorted(self._next.items())
            ],
        )


def _build_event_row(run: Run, kind: EventType, number: int, data: Mapping[str, Any]) -> dict[str, Any]:
    values = {"session_id": run.session_id, "number": number, "run_id": run.id, "attempt": run.attempt}
    return {**values, "type": kind.value, "data": dict(data)}


def _adjust_workspace_counts(transaction: Transaction, found: Sequence[Run]) -> None:
    for workspace_id, added in sorted(Counter(run.workspace_id for run in found).items()):
        transaction.adjust_workspace_count(workspace_id, added)


def _insert_requeue_steps(
    connection: Connection, found: Sequence[Run], event_data: Mapping[RunId, Mapping[str, Any]]
) -> None:
    """Append a `run.requeued` step to each run."""
    last = select(run_steps.c.run_id, func.max(run_steps.c.number)).where(
        run_steps.c.run_id.in_([run.id for run in found])
    )
    numbers: defaultdict[str, int] = defaultdict(int)
    numbers.update({row[0]: row[1] for row in connection.execute(last.group_by(run_steps.c.run_id))})
    rows = [
        {"run_id": run.id, "number": numbers[run.id] + 1, "attempt": run.attempt, "kind": "system"}
        | {"name": "run.requeued", "data": dict(event_data[run.id])}
        for run in found
    ]
    connection.execute(insert(run_steps).values(at=now()), rows)


def _audit_requeues(
    connection: Connection,
    found: Sequence[Run],
    event_data: Mapping[RunId, Mapping[str, Any]],
    letters: Mapping[RunId, str],
    wish: RequeueOrigin,
) -> None:
    def row(action: str, subject: str, run: Run, more: Mapping[str, Any]) -> dict[str, Any]:
        return build_audit_entry(wish.by, action, subject, {"workspace_id": run.workspace_id, **more})

    rows = [row("run.requeued", run.id, run, {"session_id": run.session_id, **event_data[run.id]}) for run in found]
    rows += [
        row("dead_letter.redriven", letters[run.id], run, {"run_id": run.id}) for run in found if run.id in letters
    ]
    write_audit_entries(connection, rows)


def _build_recovery_record(run: Run, by: str) -> dict[str, Any]:
    recovery = dict(run.recovery or {})
    total = recovery.get("total") or {}
    recovery.update(
        state=RecoveryState.REQUEUED.value,
        strategy="manual",
        attempts=0,
        reason="manual_requeue",
        manual_requeue_count=recovery.get("manual_requeue_count", 0) + 1,
        last_manual_requeue_by=by,
        total={
            "recovery_attempts": total.get("recovery_attempts", 0) + run.recovery_attempts,
            "failed_attempts": total.get("failed_attempts", 0) + run.failed_attempts,
        },
    )
    return recovery


def _build_requeue_update() -> Any:
    """Build the bulk UPDATE that requeues runs.

    It clears start timeouts and past deadlines, which would otherwise end the runs again immediately.
    """
    cleared: dict[str, Any] = dict.fromkeys(
        (
            "due_at", "start_by", "started_at", "ended_at", "cancel_requested_at", "cancel_requested_by", "error_code",
            "error_message", "result", "result_blob", "exit_code", "worker_id", "claim_token", "stop_reason",
        )
    )  # fmt: skip
    return (
        update(runs)
        .where(runs.c.id == bindparam("the_run"))
        .values(
            **cleared,
            status=RunStatus.QUEUED.value,
            deferred=False,
            voided=False,
            position=bindparam("new_position"),
            queued_reason="requeued",
            queued_at=now(),
            dispatched_epoch="",
            recovery_attempts=0,
            failed_attempts=0,
            deadline_at=case((runs.c.deadline_at <= now(), None), else_=runs.c.deadline_at),
            recovery=bindparam("new_recovery"),
            recovery_state=RecoveryState.REQUEUED.value,
        )
    )
