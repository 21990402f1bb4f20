"""Store worker commands durably. The broker's control list only prompts a worker to poll this table."""

from collections.abc import Mapping, Sequence
from typing import Any

from sqlalchemy import Connection, Select, insert, select, update

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.columns import now
from oah.adapters.sql.db.decoding import decode_readable, row_decoder
from oah.adapters.sql.db.text import encode_json, require_storable
from oah.adapters.sql.db.transaction import Repository
from oah.adapters.sql.messaging.agent_enqueue import record_steer_result
from oah.adapters.sql.messaging.steering import withdraw_steering
from oah.adapters.sql.runs import owed_hooks
from oah.adapters.sql.schema.runs import runs, session_owners, worker_commands
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import RunId, SessionId, WorkerId
from oah.core.model.runs.event import EventType
from oah.core.model.runs.hook import OwedHooks
from oah.errors import NotFound
from oah.ports.store.fleet.commands import CommandKind, InputDelivery, RunCommandStatus, WorkerCommand

_KNOWN_KINDS = frozenset(map(str, CommandKind))
"""Command kinds this release supports. Kinds from newer releases are skipped without affecting other commands."""
WITHDRAWN = {"delivery": InputDelivery.MISSED.value}


def insert_worker_command(
    connection: Connection, worker_id: WorkerId, kind: CommandKind, *, by: str, data: Mapping[str, Any] | None = None
) -> None:
    """Insert a command and its audit entry in the caller's transaction."""
    values = {"worker_id": worker_id, "kind": kind.value, "given_by": by, "data": dict(data or {})}
    connection.execute(insert(worker_commands).values(**values, at=now()))
    write_audit_entries(connection, [build_audit_entry(by, f"worker.{kind.value}", worker_id, data)])


class CommandRepository(Repository):
    """Repository for worker commands. Implements `CommandStore`, which documents the methods."""

    def send_worker_command(
        self, worker_id: WorkerId, kind: CommandKind, *, by: str, data: Mapping[str, Any] | None = None
    ) -> None:
        require_storable(worker_id=worker_id, by=by)
        with self._database.write() as connection:
            insert_worker_command(connection, worker_id, kind, by=by, data=data)

    def send_run_command(
        self,
        worker_id: WorkerId,
        kind: CommandKind,
        run_id: RunId,
        attempt: int,
        *,
        by: str,
        data: Mapping[str, Any],
    ) -> int:
        require_storable(worker_id=worker_id, by=by)
        encode_json("data", data)
        values = {"worker_id": worker_id, "kind": kind.value, "given_by": by, "run_id": run_id, "attempt": attempt}
        with self._database.write() as connection:
            statement = insert(worker_commands).values(**values, data=dict(data), at=now())
            return int(connection.execute(statement.returning(worker_commands.c.id)).scalar_one())

    def send_session_command(self, session_id: SessionId, kind: CommandKind, *, by: str) -> WorkerId | None:
        # No lock is needed: the command is irrelevant if the owner gives up the session meanwhile.
        require_storable(session_id=session_id, by=by)
        with self._database.write() as connection:
            owner = connection.execute(
                select(session_owners.c.worker_id).where(session_owners.c.session_id == session_id)
            ).scalar()
            if owner is None:
                return None
            values = {"worker_id": owner, "kind": kind.value, "given_by": by, "data": {"session_id": session_id}}
            connection.execute(insert(worker_commands).values(**values, at=now()))
            return WorkerId(owner)

    def take_commands(self, worker_id: WorkerId) -> list[WorkerCommand]:
        # There are usually no commands, so a read precedes the write transaction.
        waiting = select(worker_commands.c.id).where(
            worker_commands.c.worker_id == worker_id, worker_commands.c.taken_at.is_(None)
        )
        with self._database.read() as connection:
            if connection.execute(waiting.limit(1)).first() is None:
                return []
        c = worker_commands.c
        taken = (
            update(worker_commands)
            .where(c.worker_id == worker_id, c.taken_at.is_(None))
            .values(taken_at=now())
            .returning(c.id, c.kind, c.given_by, c.run_id, c.attempt, c.data)
        )
        with self._database.write() as connection:
            rows = sorted(connection.execute(taken).all(), key=lambda row: int(row.id))
        return decode_readable(
            lambda row: _command_from_row(row, worker_id), (row for row in rows if row.kind in _KNOWN_KINDS)
        )

    def take_owed_hooks(self, lanes: Sequence[Lane], *, limit: int) -> list[OwedHooks]:
        with self._database.read() as connection:
            ids = connection.execute(owed_hooks.select_waiting(lanes).limit(limit)).scalars().all()
        if not ids:
            return []
        with self._database.write() as connection:
            return owed_hooks.take(connection, ids)

    def complete_command(self, command_id: int, delivery: InputDelivery) -> int:
        with self._database.read() as connection:
            row = connection.execute(_select_run_commands().where(worker_commands.c.id == command_id)).first()
        if row is None:
            raise NotFound(f"run command {command_id} not found")
        with self._transaction([row.session_id]) as transaction:
            is_unsent = delivery in (InputDelivery.MISSED, InputDelivery.UNSUPPORTED) and row.answered_at is None
            if is_unsent and not withdraw_steering(transaction, row.request_id, row.run_id, row.attempt):
                delivery = InputDelivery.UNVERIFIED
            answered = (
                update(worker_commands)
                .where(worker_commands.c.id == command_id, worker_commands.c.answered_at.is_(None))
                .values(answer={"delivery": delivery.value}, answered_at=now())
            )
            if not transaction.connection.execute(answered).rowcount:
                return 0
            data = {"delivery": delivery.value, "by": row.given_by, "request_id": row.request_id}
            if row.message_id is not None:
                record_steer_result(transaction, row.session_id, row.request_id, delivery)
                data["message_id"] = row.message_id
            return transaction.append_event(
                row.session_id, EventType.RUN_STEERED, run_id=row.run_id, attempt=row.attempt, data=data
            )

    def get_command_status(self, request_id: RunId) -> RunCommandStatus | None:
        c = worker_commands.c
        statement = select(c.id, c.run_id, c.taken_at, c.answer).where(c.request_id == request_id)
        with self._database.read() as connection:
            row = connection.execute(statement).first()
        if row is None:
            return None
        answer = None if row.answer is None else InputDelivery(row.answer["delivery"])
        return RunCommandStatus(row.id, RunId(row.run_id), row.taken_at is not None, answer)

    def withdraw_command(self, command_id: int) -> bool:
        statement = (
            update(worker_commands)
            .where(worker_commands.c.id == command_id, worker_commands.c.taken_at.is_(None))
            .values(taken_at=now(), answer=WITHDRAWN, answered_at=now())
        )
        with self._database.write() as connection:
            return bool(connection.execute(statement).rowcount)


def _select_run_commands() -> Select[Any]:
    c = worker_commands.c
    message_id = c.data["message_id"].as_string().label("message_id")
    columns = (c.id, c.given_by, c.run_id, c.attempt, c.request_id, c.answered_at, message_id, runs.c.session_id)
    return select(*columns).join(runs, runs.c.id == c.run_id)


@row_decoder
def _command_from_row(row: Any, worker_id: WorkerId) -> WorkerCommand:
    run_id = None if row.run_id is None else RunId(row.run_id)
    return WorkerCommand(
        row.id, worker_id, CommandKind(row.kind), row.given_by, run_id, row.attempt, dict(row.data or {})
    )
