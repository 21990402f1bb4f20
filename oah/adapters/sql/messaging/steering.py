"""Store steering text, and pass it from attempt to attempt until the model has had it.

The *reader* of a text is the attempt that was last given it. An unread text is pending while the reader's run is
unfinished. No write is therefore needed to mark it as not delivered, however that run ends.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from sqlalchemy import and_, case, delete, exists, select, update

from oah.adapters.sql.columns import in_values, now
from oah.adapters.sql.db.transaction import Repository, Transaction
from oah.adapters.sql.messaging.agent_enqueue import claim_steered_message, release_ended_claims
from oah.adapters.sql.runs.runs import find_fenced_run
from oah.adapters.sql.schema.runs import WORKER_LOST, run_attempts, run_steering, runs, worker_commands
from oah.core.model.ids import RunId
from oah.core.model.runs.steering import Steering, SteeringState
from oah.ports.store.types import RunFence

_c = run_steering.c
_STATE = case(
    (_c.read_at.is_not(None), SteeringState.READ.value),
    (exists().where(runs.c.id == _c.reader_run_id, runs.c.ended_at.is_(None)), SteeringState.PENDING.value),
    (
        exists().where(
            run_attempts.c.run_id == _c.reader_run_id,
            run_attempts.c.attempt == _c.reader_attempt,
            run_attempts.c.outcome == WORKER_LOST,
        ),
        SteeringState.UNKNOWN.value,
    ),
    else_=SteeringState.NOT_DELIVERED.value,
)
_SELECT = select(run_steering, _STATE.label("state")).order_by(_c.at, _c.id)


class SteeringRepository(Repository):
    """Repository for steering text. Implements `SteeringStore`, which documents the methods."""

    def record_steering(self, fence: RunFence, command_id: int, text: str) -> Steering | None:
        with self._transaction([fence.session_id]) as transaction:
            connection = transaction.connection
            run = find_fenced_run(transaction, fence)
            command = connection.execute(select(worker_commands).filter_by(id=command_id)).first()
            if run is None or run.cancel_requested_at is not None or command is None:
                return None
            transaction.insert_or_ignore(
                run_steering,
                id=command.request_id,
                run_id=run.id,
                text=text,
                given_by=command.given_by,
                at=command.at,
                message_id=command.data.get("message_id"),
                reader_run_id=run.id,
                reader_attempt=run.attempt,
            )
            return _from_row(connection.execute(_SELECT.where(_c.id == command.request_id)).one())

    def take_steering(self, fence: RunFence) -> list[Steering]:
        owed = _c.reader_run_id == fence.run_id
        with self._database.read() as connection:
            if not connection.scalar(select(exists().where(owed))):
                return []
        with self._transaction([fence.session_id]) as transaction:
            if find_fenced_run(transaction, fence) is None:
                return []
            release_ended_claims(transaction, fence.session_id, event_numbers={})
            taken = [
                _from_row(row)
                for row in transaction.connection.execute(_SELECT.where(owed)).all()
                if row.message_id is None or row.read_at or claim_steered_message(transaction, row.id, fence)
            ]
            own = update(run_steering).where(_c.id.in_([each.id for each in taken]))
            transaction.connection.execute(own.values(reader_attempt=fence.attempt))
            return taken

    def mark_steering_read(self, ids: Collection[str]) -> None:
        with self._database.write() as connection:
            connection.execute(update(run_steering).where(_c.id.in_(ids), _c.read_at.is_(None)).values(read_at=now()))

    def list_steering(self, run_ids: Collection[RunId]) -> Mapping[RunId, Sequence[Steering]]:
        by_run = defaultdict(list)
        with self._database.read() as connection:
            for row in connection.execute(_SELECT.where(in_values(connection, _c.run_id, run_ids))):
                by_run[row.run_id].append(_from_row(row))
        return dict(by_run)


def withdraw_steering(transaction: Transaction, request_id: str, run_id: str, attempt: int) -> bool:
    """Delete a text that an attempt has not sent. Return False if a later attempt has already taken it."""
    is_untaken = (_c.reader_attempt == 0) | and_(_c.reader_run_id == run_id, _c.reader_attempt == attempt)
    transaction.connection.execute(delete(run_steering).where(_c.id == request_id, is_untaken))
    return not transaction.connection.scalar(select(exists().where(_c.id == request_id)))


def _from_row(row: Any) -> Steering:
    return Steering(
        id=row.id,
        run_id=row.run_id,
        text=row.text,
        by=row.given_by,
        at=row.at,
        message_id=row.message_id,
        state=SteeringState(row.state),
    )
