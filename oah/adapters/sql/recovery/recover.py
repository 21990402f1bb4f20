"""Apply recovery decisions by compare-and-set, and store dispatch epochs.

An owner row is deleted only if its `seen_at` is unchanged, so a newer liveness mark aborts the recovery. The run is
updated only if its status, attempt and token are unchanged. If either check fails, both changes are rolled back.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from typing import Any

from sqlalchemy import delete, exists, func, insert, literal, select, update
from sqlalchemy.exc import IntegrityError

from oah.adapters.sql.columns import now
from oah.adapters.sql.db.errors import translate_sql_error
from oah.adapters.sql.db.rows import RUN_COLUMNS, run_from_row
from oah.adapters.sql.db.statements import SessionQueueState
from oah.adapters.sql.db.transaction import Repository, Transaction, build_write_result, pick_columns
from oah.adapters.sql.dead_letter_writer import dead_letter_run
from oah.adapters.sql.recovery.owners import ACTIVE, is_cancellation, parse_seen_at
from oah.adapters.sql.schema.runs import (
    WORKER_LOST,
    dispatch_epochs,
    run_attempts,
    runs,
    session_owners,
    workers,
    workspaces,
)
from oah.core.model.event import EventType
from oah.core.model.ids import EpochId, WorkerId
from oah.core.model.run import RecoveryState, Run, RunStatus
from oah.errors import RequestError
from oah.ports.store.protocol import RecoveryAction, RecoveryWrite, RunTransitionResult

log = logging.getLogger(__name__)
MAX_HISTORY_ENTRIES = 10
"""Number of recent recoveries listed in a run's record. The counters include all recoveries."""
MISSING_SESSION_STATE = SessionQueueState(waiting=None, held=False, holds={}, now_us=0, number=0)


class RecoveryRepository(Repository):
    """Repository for the recovery and epoch writes of the leader and of starting workers."""

    def apply_recovery(self, writes: Sequence[RecoveryWrite]) -> list[RunTransitionResult]:
        """Apply each recovery in its own savepoint, so that a conflict or error does not affect the others."""
        if not writes:
            return []
        with self._transaction(write.owner.session_id for write in writes) as transaction:
            return [self._recover_session(transaction, write) for write in writes]

    def _recover_session(self, transaction: Transaction, write: RecoveryWrite) -> RunTransitionResult:
        session_id = write.owner.session_id
        if session_id not in transaction.sessions:
            return build_write_result(MISSING_SESSION_STATE, applied=False)
        savepoint = transaction.savepoint()
        try:
            result = _apply(transaction, write)
        except BaseException as error:
            savepoint.rollback()
            if not isinstance(translate_sql_error(error), RequestError):
                raise
            log.error("session %s cannot be recovered: %s", session_id, error)
            return build_write_result(transaction.read_queue_state(session_id), applied=False)
        if result is None:
            savepoint.rollback()
            return build_write_result(transaction.read_queue_state(session_id), applied=False)
        savepoint.commit()
        status, number = result
        return build_write_result(transaction.read_queue_state(session_id), applied=True, status=status, number=number)

    def deployment_id(self) -> str:
        """Identify the database by its name and the time at which the first migration created the default workspace."""
        name = func.current_database() if self._database.dialect == "postgresql" else literal("SQLite")
        statement = select(name, workspaces.c.created_at).where(workspaces.c.id == "default")
        with self._database.read() as connection:
            database, created_at = connection.execute(statement).one()
        return f"{database}, created {created_at.isoformat()}"

    def current_epoch(self) -> EpochId | None:
        """Return the newest epoch, if any."""
        statement = select(dispatch_epochs.c.id).order_by(dispatch_epochs.c.number.desc()).limit(1)
        with self._database.read() as connection:
            newest = connection.execute(statement).scalar()
        return None if newest is None else EpochId(newest)

    def mint_epoch(self, new: EpochId, *, over: EpochId | None) -> bool:
        """Create an epoch if the expected one is still the newest.

        Returns False if another process created one first.
        """
        statement = select(dispatch_epochs.c.number, dispatch_epochs.c.id).order_by(dispatch_epochs.c.number.desc())
        with self._database.write() as connection:
            newest = connection.execute(statement.limit(1)).first()
            if (newest.id if newest is not None else None) != over:
                return False
            number = 1 if newest is None else newest.number + 1
            try:
                with connection.begin_nested():
                    connection.execute(insert(dispatch_epochs).values(number=number, id=new, created_at=now()))
            except IntegrityError:
                return False
            return True

    def has_epoch(self, epoch: EpochId) -> bool:
        """Return whether this database has ever recorded the epoch."""
        with self._database.read() as connection:
            return bool(connection.execute(select(exists().where(dispatch_epochs.c.id == epoch))).scalar())

    def record_worker(self, worker_id: WorkerId, name: str, host: str) -> None:
        """Record the start of a worker incarnation, ignoring duplicates."""
        with self._transaction() as transaction:
            transaction.insert_or_ignore(workers, id=worker_id, name=name, host=host, started_at=now())


def _apply(transaction: Transaction, write: RecoveryWrite) -> tuple[RunStatus | None, int] | None:
    """Apply a recovery and return the new status and last event number, or None if the compare-and-set failed."""
    owner = write.owner
    deleted = transaction.connection.execute(
        delete(session_owners).where(
            session_owners.c.session_id == owner.session_id,
            session_owners.c.claim_token == owner.token,
            session_owners.c.worker_id == owner.worker_id,
            session_owners.c.seen_at == parse_seen_at(owner.seen_at),
        )
    )
    if not deleted.rowcount:
        return None
    run = _find_active_run(transaction, write)
    expected = (owner.run_id, owner.run_status, owner.attempt, owner.token) if owner.run_id else None
    if expected != (run and (run.id, run.status, run.attempt, run.claim_token)):
        return None
    if run is None:
        transaction.close_if_empty(owner.session_id)
        return None, 0
    cancel_requested = run.cancel_requested_at is not None and is_cancellation(run.stop_reason)
    action = RecoveryAction.CANCEL if cancel_requested else write.action
    if action is RecoveryAction.DROP_OWNER:
        return None  # dropping only the owner row would orphan the active run
    transaction.connection.execute(
        update(run_attempts)
        .where(run_attempts.c.run_id == run.id, run_attempts.c.attempt == run.attempt)
        .values(ended_at=now(), outcome=WORKER_LOST)
    )
    change = _build_run_changes(run, write, action, transaction.now_iso())
    transaction.connection.execute(update(runs).where(runs.c.id == run.id).values(**change))
    number = _append_recovery_events(transaction, run, write, action, change.get("recovery") or {})
    transaction.close_if_empty(owner.session_id)
    if _STATUS[action].terminal:
        transaction.ended_runs.append((_STATUS[action], run.run_class))
    return _STATUS[action], number


_STATUS = {
    RecoveryAction.REQUEUE: RunStatus.QUEUED,
    RecoveryAction.FAIL: RunStatus.FAILED,
    RecoveryAction.QUARANTINE: RunStatus.FAILED,
    RecoveryAction.CANCEL: RunStatus.CANCELLED,
}
_STATE = {
    RecoveryAction.REQUEUE: RecoveryState.REQUEUED,
    RecoveryAction.FAIL: RecoveryState.FAILED,
    RecoveryAction.QUARANTINE: RecoveryState.QUARANTINED,
}


def _find_active_run(transaction: Transaction, write: RecoveryWrite) -> Run | None:
    statement = select(*pick_columns(runs, RUN_COLUMNS)).where(
        runs.c.session_id == write.owner.session_id, runs.c.status.in_(ACTIVE)
    )
    row = transaction.connection.execute(statement).first()
    return None if row is None else run_from_row(row)


def _build_run_changes(run: Run, write: RecoveryWrite, action: RecoveryAction, timestamp: str) -> dict[str, Any]:
    change: dict[str, Any] = {"status": _STATUS[action], "worker_id": None, "claim_token": None}
    if action is RecoveryAction.CANCEL:
        return {**change, "ended_at": now()}
    attempts = run.recovery_attempts + 1
    change.update(
        recovery_attempts=attempts,
        recovery_state=_STATE[action],
        recovery=_build_recovery_record(run, write, action, timestamp),
    )
    if action is RecoveryAction.REQUEUE:
        cleared = (
            "started_at",
            "ended_at",
            "error_code",
            "error_message",
            "cancel_requested_at",
            "cancel_requested_by",
            "stop_reason",
        )
        change.update(dict.fromkeys(cleared))
        return {**change, "queued_reason": "recovered", "queued_at": now(), "dispatched_epoch": ""}
    message = f"its worker {write.owner.worker_id} was lost ({write.reason})"
    return {**change, "ended_at": now(), "error_code": WORKER_LOST, "error_message": message}


def _build_recovery_record(run: Run, write: RecoveryWrite, action: RecoveryAction, timestamp: str) -> dict[str, Any]:
    """Build the run's recovery record: the latest recovery, the counters and recent history."""
    before = run.recovery or {}
    history_entry = {
        "attempt": run.attempt,
        "worker": write.owner.worker_id,
        "at": timestamp,
        "decision": _STATE[action].value,
        "reason": write.reason,
    }
    return {
        "manual_requeue_count": 0,
        "first_recovered_at": timestamp,
        **before,
        "state": _STATE[action].value,
        "strategy": write.strategy,
        "attempts": run.recovery_attempts + 1,
        "max_attempts": write.max_attempts,
        "policy_from": dict(write.policy_from),
        "reason": write.reason,
        "last_recovered_by": write.by,
        "last_recovered_at": timestamp,
        "history": [*(before.get("history") or ()), history_entry][-MAX_HISTORY_ENTRIES:],
    }


def _append_recovery_events(
    transaction: Transaction, run: Run, write: RecoveryWrite, action: RecoveryAction, record: Mapping[str, Any]
) -> int:
    """Write the recovery's events and any step or dead letter, and return the last event number."""

    def event(kind: EventType, data: dict[str, Any]) -> int:
        return transaction.append_event(
            run.session_id, kind, run_id=run.id, attempt=run.attempt, data={"reason": write.reason, **data}
        )

    if action is RecoveryAction.CANCEL:
        by, why = run.cancel_requested_by or write.by, run.stop_reason or write.reason
        return event(EventType.RUN_CANCELLED, {"by": by, "reason": why})
    event_data = {
        "strategy": write.strategy,
        "attempts": run.recovery_attempts + 1,
        "max_attempts": write.max_attempts,
        "worker_id": write.owner.worker_id,
        "by": write.by,
    }
    if action is RecoveryAction.REQUEUE:
        event(EventType.RUN_RECOVERED, event_data)
        transaction.adjust_queued_count(run.session_id, run.workspace_id, 1)
        transaction.append_step(run.id, run.attempt, "system", "run.requeued", {"reason": write.reason, **event_data})
        return event(EventType.RUN_QUEUED, {"position": run.position, "recovered": True})
    if action is RecoveryAction.QUARANTINE:
        event(EventType.RUN_QUARANTINED, event_data)
        dead_letter_run(transaction, run, code=WORKER_LOST, reason=write.reason, recovery=record)
    return event(EventType.RUN_FAILED, {"error": {"code": WORKER_LOST, "message": "its worker was lost"}, **event_data})
