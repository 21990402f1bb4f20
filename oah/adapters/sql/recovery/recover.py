"""Apply recovery decisions by compare-and-set, and store dispatch epochs.

An owner row is deleted only if its `seen_at` is unchanged, so a newer liveness mark aborts the recovery. The run is
updated only if its status, attempt and token are unchanged. If either check fails, both changes are rolled back.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Sequence
from typing import Any

from sqlalchemy import delete, exists, func, insert, literal, select, text, update
from sqlalchemy.exc import IntegrityError

from oah.adapters.sql.columns import in_values, now
from oah.adapters.sql.db.errors import translate_sql_error
from oah.adapters.sql.db.rows import RUN_COLUMNS, run_from_row
from oah.adapters.sql.db.statements import SessionQueueState
from oah.adapters.sql.db.transaction import Repository, Transaction, build_write_result, pick_columns
from oah.adapters.sql.dead_letter_writer import dead_letter_run
from oah.adapters.sql.recovery.owners import ACTIVE, is_cancellation, parse_seen_at, read_count
from oah.adapters.sql.runs import transitions
from oah.adapters.sql.runs.steps import append_run_event
from oah.adapters.sql.schema.runs import (
    RECOVERED,
    WORKER_LOST,
    dispatch_epochs,
    run_attempts,
    runs,
    session_owners,
    worker_commands,
    workers,
    workspaces,
)
from oah.core.model.ids import EpochId, WorkerId
from oah.core.model.runs.event import EventType
from oah.core.model.runs.run import RecoveryState, Run, RunError, RunStatus, StartReason
from oah.core.policy.recovery.lost_runs import is_suspect
from oah.errors import RequestError
from oah.ports.store.fleet.commands import CommandKind
from oah.ports.store.protocol import RecoveryAction, RecoveryWrite, RunTransitionResult

log = logging.getLogger(__name__)
MAX_HISTORY_ENTRIES = 10
"""Number of recent recoveries listed in a run's record. The counters include all recoveries."""
_SHUTDOWN = "shutdown"
"""Kind of the row in `worker_commands` that records a shutdown signal.

The row is inserted with `taken_at` set, so that no worker receives it as a command.
"""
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

    def record_shutdown(self, worker_id: WorkerId) -> None:
        """Record that a worker has begun to shut down, in the table that also holds its drain commands."""
        values = {"worker_id": worker_id, "kind": _SHUTDOWN, "given_by": worker_id}
        with self._database.write() as connection:
            connection.execute(insert(worker_commands).values(**values, at=now(), taken_at=now()))

    def filter_draining_workers(self, workers: Collection[WorkerId]) -> set[WorkerId]:
        """Return the given workers that are shutting down or draining, according to the commands they have taken.

        A later uncordon cancels a drain, but not a shutdown.
        """
        c = worker_commands.c
        kinds = (_SHUTDOWN, CommandKind.DRAIN.value, CommandKind.UNCORDON.value)
        statement = select(c.worker_id, c.kind).where(c.kind.in_(kinds), c.taken_at.is_not(None)).order_by(c.id)
        with self._database.read() as connection:
            rows = connection.execute(statement.where(in_values(connection, c.worker_id, list(workers)))).all()
        latest = {row.worker_id: row.kind for row in rows}
        stopping = {row.worker_id for row in rows if row.kind == _SHUTDOWN}
        return {WorkerId(each) for each, kind in latest.items() if each in stopping or kind == CommandKind.DRAIN}

    def filter_workers_that_took_last_attempts(self, workers: Collection[WorkerId]) -> set[WorkerId]:
        """Return the given workers whose loss used up the last recovery attempt of a run that is still unfinished.

        The newest history entry in a run's recovery record names the lost worker.
        """
        statement = select(runs.c.recovery).where(
            text(RECOVERED), runs.c.recovery_state == RecoveryState.REQUEUED, runs.c.ended_at.is_(None)
        )
        with self._database.read() as connection:
            records = connection.execute(statement).scalars().all()
        spent = [each for each in records if 0 < read_count(each, "max_attempts") <= read_count(each, "attempts")]
        return {entry.get("worker") for each in spent for entry in (each.get("history") or ())[-1:]} & set(workers)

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
        transitions.close_if_empty(transaction, owner.session_id)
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
    return _STATUS[action], _recover_run(transaction, run, write, action)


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
    if not write.counted:
        history_entry["counted"] = False
    return {
        "manual_requeue_count": 0,
        "first_recovered_at": timestamp,
        **before,
        "state": _STATE[action].value,
        "strategy": write.strategy,
        "attempts": run.recovery_attempts + int(write.counted),
        "uncounted_losses": read_count(before, "uncounted_losses") + int(not write.counted),
        "suspect": write.suspect if write.counted else is_suspect(run.recovery_attempts, before),
        "max_attempts": write.max_attempts,
        "policy_from": dict(write.policy_from),
        "reason": write.reason,
        "last_recovered_by": write.by,
        "last_recovered_at": timestamp,
        "history": [*(before.get("history") or ()), history_entry][-MAX_HISTORY_ENTRIES:],
    }


def _recover_run(transaction: Transaction, run: Run, write: RecoveryWrite, action: RecoveryAction) -> int:
    """Requeue or end the run, write any step or dead letter, and return the last event number."""
    if action is RecoveryAction.CANCEL:
        request = {"by": run.cancel_requested_by or write.by, "reason": run.stop_reason or write.reason}
        return transitions.end(transaction, [transitions.RunTransition(run, request)], RunStatus.CANCELLED)[0]
    record = _build_recovery_record(run, write, action, transaction.now_iso())
    columns = {"recovery_attempts": record["attempts"], "recovery_state": _STATE[action], "recovery": record}
    data = {
        "reason": write.reason,
        "strategy": write.strategy,
        "attempts": record["attempts"],
        "max_attempts": write.max_attempts,
        "worker_id": write.owner.worker_id,
        "by": write.by,
    }
    if action is RecoveryAction.REQUEUE:
        append_run_event(transaction, run, EventType.RUN_RECOVERED, data)
        transaction.append_step(run.id, run.attempt, "system", "run.requeued", data)
        change = transitions.RunTransition(run, {"reason": write.reason, "position": run.position, "recovered": True})
        columns.update(error_code=None, error_message=None, queued_at=now(), dispatched_epoch="")
        return transitions.requeue(transaction, [change], StartReason.RECOVERED, **columns)[0]
    message = f"its worker {write.owner.worker_id} was lost ({write.reason})"
    if action is RecoveryAction.QUARANTINE:
        message += f"; resume it with `oah requeue {run.id}`"
        append_run_event(transaction, run, EventType.RUN_QUARANTINED, data)
        dead_letter_run(transaction, run, code=WORKER_LOST, reason=write.reason, recovery=record)
    error = write.error or RunError(WORKER_LOST, message)
    summary = error.message if write.error else "its worker was lost"
    change = transitions.RunTransition(run, {"error": {"code": error.code, "message": summary}, **data})
    columns.update(error_code=error.code, error_message=error.message)
    return transitions.end(transaction, [change], RunStatus.FAILED, **columns)[0]
