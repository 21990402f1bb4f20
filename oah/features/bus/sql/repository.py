"""Connect the event bus to the sessions, runs, keys and dead letters in OAH's own database."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from datetime import timedelta
from functools import cached_property
from typing import Any

from sqlalchemy import Connection, bindparam, case, func, null, select, text, update

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.columns import MICROSECOND, now
from oah.adapters.sql.db.database import Database
from oah.adapters.sql.db.text import encode_json
from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.dead_letter_writer import upsert_dead_letter
from oah.adapters.sql.maintenance.bus_requests import RUN_PROGRESS
from oah.adapters.sql.runs.sessions import insert_session
from oah.adapters.sql.runs.submit import BatchItem, SubmitBatch
from oah.adapters.sql.schema.bus import bus_handlers, bus_routes, bus_tables
from oah.adapters.sql.schema.bus_messages import OPEN
from oah.adapters.sql.schema.maintenance import DEAD, dead_letters
from oah.adapters.sql.schema.runs import api_keys, runs, sessions
from oah.bus.frames import load_envelope
from oah.bus.sql.database import BusDatabase
from oah.bus.sql.inbox import WORKSPACE_LIMIT, SqlInbox
from oah.bus.sql.operations import BusOperations
from oah.bus.sql.outbox import SqlOutbox, dead_letter_subject
from oah.bus.sql.records import BusStatus, EndedRun, InboxMessage, RequestProgress, RouteKey, TraceStep
from oah.core.model.ids import RunId, SessionId
from oah.core.model.messaging.bus import (
    AGENTS,
    BATCH_SIZE,
    MAX_PAYLOAD_BYTES,
    RELAY,
    InboxState,
    MessageKind,
    ProgressState,
)
from oah.core.model.runs.run import RecoveryState
from oah.core.model.sessions.session import Session, SessionState
from oah.core.policy.providers import person_budget
from oah.errors import Forbidden, OahError
from oah.features.bus.sql.erasure import RequestEraser
from oah.ports.store.maintenance.dead_letters import DeadLetterKind, DeadLetterState, NewDeadLetter
from oah.ports.store.types import AcceptedRun, NewRun, SubmitLimits
from oah.ports.telemetry import Telemetry

DEFERRAL = timedelta(seconds=1)
_SESSION_REFUSALS = ("queue_full", "session_closed")
_FINISHED = ProgressState.FINISHED.value
_PROGRESS = func.coalesce(
    select(RUN_PROGRESS).where(runs.c.id == bus_tables.inbox.c.target).scalar_subquery(), _FINISHED
)
"""The progress of a request in the built-in runtime's inbox that has had a run."""
_LETTER_FIELDS = ("id", "workspace_id", "kind", "subject", "code", "reason", "payload", "payload_bytes", "attempts")


class _ServerDatabase(BusDatabase):
    def __init__(self, database: Database, telemetry: Telemetry) -> None:
        super().__init__(bus_tables, database.dialect)
        self._database = database
        self._telemetry = telemetry

    def read(self) -> AbstractContextManager[Connection]:
        return self._database.read()

    def write(self) -> AbstractContextManager[Connection]:
        return self._database.write()

    def report_dead(self, connection: Connection, letters: Sequence[NewDeadLetter]) -> None:
        for letter in letters:
            row = {name: getattr(letter, name) for name in _LETTER_FIELDS}
            if upsert_dead_letter(Transaction(self._database, connection, ()), row, first_at=now()):
                self._telemetry.count("oah_dead_letters_total", kind=letter.kind.value, what="added")

    def report_redriven(self, connection: Connection, subjects: Sequence[str], *, by: str) -> None:
        c = dead_letters.c
        mark = update(dead_letters).values(state=DeadLetterState.REDRIVEN, redriven_at=now(), redriven_by=by)
        mark = mark.where(c.kind == DeadLetterKind.OUTBOX, c.subject == bindparam("name"), text(DEAD))
        connection.execute(mark, [{"name": subject} for subject in subjects])


class BusRepository:
    """Gives the event bus its outbox, inbox and other tables in OAH's own database."""

    def __init__(self, database: Database, telemetry: Telemetry) -> None:
        self._database = database
        self._telemetry = telemetry
        self._bus = _ServerDatabase(database, telemetry)

    @cached_property
    def _runtime_inbox(self) -> SqlInbox:
        return self.inbox(AGENTS)

    @cached_property
    def eraser(self) -> RequestEraser:
        """Erases the bus's copies of a session's content."""
        return RequestEraser(
            database=self._bus,
            relay_inbox=self.inbox(RELAY),
            relay_outbox=self.outbox(RELAY),
            runtime_inbox=self._runtime_inbox,
        )

    def outbox(self, owner: str) -> SqlOutbox:
        """Return the outbox of the relay or the built-in runtime."""
        return SqlOutbox(self._bus, owner, self._telemetry)

    def inbox(self, owner: str) -> SqlInbox:
        """Return the inbox of the relay or the built-in runtime."""
        return SqlInbox(self._bus, owner, self.outbox(owner))

    def signing_secret(self) -> str:
        """Return the secret that signs messages between the relay and the built-in runtime."""
        # The secret is created on first use.
        with self._bus.write() as connection:
            return self._bus.load_identity(connection)

    def find_key_digest(self, signer_id: str) -> str | None:
        """Return the digest of the API key that a signer id names."""
        with self._bus.read() as connection:
            digest: str | None = connection.scalar(
                select(api_keys.c.digest).where(api_keys.c.digest.startswith(signer_id))
            )
        return digest

    def register_handler(self, workspace: str, capability: str, address: str, at: int, signer_id: str | None) -> None:
        """Route a capability to a runtime, unless a later registration exists. Raises Forbidden."""
        # An address belongs to the first workspace that registers it.
        c = bus_handlers.c
        values = {"address": address, "registered_at": at, "signer_id": signer_id, "signed_at": at}
        insert = self._bus.upsert(bus_handlers).values(workspace_id=workspace, capability=capability, **values)
        with self._bus.locked("handlers") as (connection, _):
            if connection.execute(select(c.address).where(c.address == address, c.workspace_id != workspace)).first():
                raise Forbidden(
                    f"runtime {address} serves another workspace: give each workspace's runtime its own name"
                )
            connection.execute(
                insert.on_conflict_do_update(
                    index_elements=["workspace_id", "capability"], set_=values, where=c.registered_at <= at
                )
            )

    def find_handler(self, workspace: str, capability: str) -> str | None:
        """Return the address of the runtime that registered a capability."""
        query = select(bus_handlers.c.address).filter_by(workspace_id=workspace, capability=capability)
        with self._bus.read() as connection:
            address: str | None = connection.scalar(query)
        return address

    def find_runtime_signer(self, address: str) -> str | None:
        """Return the id of the key that signed a runtime's latest registration, if it is known."""
        query = select(bus_handlers).filter_by(address=address).order_by(bus_handlers.c.registered_at.desc())
        with self._bus.read() as connection:
            latest = connection.execute(query.limit(1)).first()
        return latest.signer_id if latest and latest.signed_at == latest.registered_at else None

    def has_routes(self, workspace: str, capability: str) -> bool:
        """Return whether the bus has opened a session with this agent."""
        query = select(bus_routes.c.route).filter_by(workspace_id=workspace, capability=capability)
        with self._bus.read() as connection:
            return connection.execute(query.limit(1)).first() is not None

    def find_sessions(self, routes: Collection[RouteKey]) -> dict[RouteKey, SessionId]:
        """Return the open sessions of these routes."""
        with self._bus.snapshot() as (connection, _):
            return self._find_sessions(connection, routes)

    def create_sessions(self, proposed: Mapping[RouteKey, Session]) -> dict[RouteKey, SessionId]:
        """Create a session for each route that still has no open one. Return the sessions of all given routes."""
        insert = self._bus.upsert(bus_routes)
        assign = insert.on_conflict_do_update(
            index_elements=list(bus_routes.primary_key), set_={"session_id": insert.excluded.session_id}
        )
        with self._bus.locked(AGENTS) as (connection, _):
            found = self._find_sessions(connection, proposed)
            rows = []
            for key in proposed.keys() - found.keys():
                insert_session(connection, proposed[key])
                found[key] = proposed[key].id
                rows.append(
                    {
                        "workspace_id": key.workspace,
                        "capability": key.capability,
                        "route": key.route,
                        "session_id": found[key],
                    }
                )
            if rows:
                connection.execute(assign, rows)
        return found

    def start_runs(
        self, requests: Sequence[tuple[InboxMessage, NewRun]], limits: SubmitLimits
    ) -> tuple[list[AcceptedRun], list[tuple[InboxMessage, OahError]]]:
        """Atomically submit runs and consume their requests. Return the new runs and the permanent refusals.

        A request that meets a full queue or a rate limit stays RECEIVED and is deferred.
        """
        # One transaction ensures that a request never gets a second run.
        inbox = self._runtime_inbox
        accepted: dict[int, AcceptedRun] = {}
        refused: list[tuple[InboxMessage, OahError]] = []
        deferred: dict[str, list[int]] = {}
        with self._bus.locked(AGENTS) as (connection, timestamp):
            waiting = inbox.filter_unchanged(connection, [message for message, _ in requests])
            requests = [request for request in requests if request[0].row in waiting]
            items = [
                BatchItem(
                    run, encode_json("metadata", run.metadata), encode_json("retry", run.retry) if run.retry else None
                )
                for _, run in requests
            ]
            results = SubmitBatch(self._database.statements(connection), items, limits).run() if items else []
            for (message, _), result in zip(requests, results, strict=True):
                if isinstance(result, AcceptedRun):
                    accepted[message.row] = result
                elif result.code in _SESSION_REFUSALS:
                    deferred.setdefault(result.code, []).append(message.row)
                elif result.retryable and result.code != person_budget.EXHAUSTED:  # That would hold up everybody.
                    deferred.setdefault(WORKSPACE_LIMIT, []).append(message.row)
                else:
                    refused.append((message, result))
            for code, rows in deferred.items():
                inbox.update_rows(connection, rows, error_code=code, due_at=timestamp + DEFERRAL // MICROSECOND)
            _link_runs(connection, accepted)
        return list(accepted.values()), refused

    def ended_runs(self) -> list[EndedRun]:
        """Return a batch of unanswered requests whose runs have ended. A quarantine counts only once it is overdue."""
        # The cost grows with open requests only.
        c = bus_tables.inbox.c
        ended = select(c.seq, c.workspace_id, c.frame, c.target).where(
            c.owner == AGENTS, OPEN, c.target.is_not(None), _PROGRESS == _FINISHED
        )
        with self._bus.snapshot() as (connection, _):
            rows = connection.execute(ended.order_by(c.seq).limit(BATCH_SIZE)).all()
            if not rows:
                return []
            found = self._read_outcomes(connection, [row.target for row in rows])
        if overdue := {each.session_id for each in found.values() if each.recovery_state == RecoveryState.QUARANTINED}:
            # A requeue that was allowed just before the limit holds its session's lock until it commits.
            with self._bus.write() as connection:
                Transaction(self._database, connection, sorted(overdue))
                found = self._read_outcomes(connection, list(found))
        deleted = (None, "", False, "run_deleted", "retention deleted the run before its response was sent")
        return [
            EndedRun(InboxMessage(row, workspace, load_envelope(frame), run_id), *found.get(run_id, deleted)[:5])
            for row, workspace, frame, run_id in rows
            if run_id not in found or found[run_id].progress == _FINISHED
        ]

    def _read_outcomes(self, connection: Connection, run_ids: Collection[str]) -> dict[str, Any]:
        """Return rows that begin with the outcome's fields of `EndedRun`."""
        run = runs.c
        # One extra character lets the response detect truncation.
        output = func.substr(func.coalesce(run.result, ""), 1, MAX_PAYLOAD_BYTES + 1)
        outcome = (run.status, output, run.result_blob.is_not(None), run.error_code, run.error_message)
        query = select(*outcome, run.id, run.session_id, run.recovery_state, RUN_PROGRESS.label("progress"))
        return {row.id: row for row in connection.execute(query.where(self._bus.among(run.id, run_ids)))}

    def find_progress(self, request_ids: Collection[str]) -> dict[tuple[str, str], RequestProgress]:
        """Return the progress of the requests that the built-in runtime has received, by workspace and ID."""
        c = bus_tables.inbox.c
        state = case(
            (c.finished_at.is_not(None), _FINISHED), (c.target.is_(None), ProgressState.QUEUED.value), else_=_PROGRESS
        )
        query = select(c.workspace_id, c.correlation_id, state, c.target).where(
            self._bus.among(c.correlation_id, request_ids), c.kind == MessageKind.REQUEST, c.owner == AGENTS
        )
        with self._bus.snapshot() as (connection, _):
            return {
                (row[0], row[1]): RequestProgress(ProgressState(row[2]), row[3]) for row in connection.execute(query)
            }

    def follow_repetition(self, run_id: RunId, repeated: RunId) -> None:
        """Make a run's unanswered requests wait for the run that repeats it in a fork."""
        inbox = bus_tables.inbox
        with self._bus.locked(AGENTS) as (connection, _):
            connection.execute(update(inbox).filter_by(owner=AGENTS, target=run_id).where(OPEN).values(target=repeated))

    def status(self, workspace: str | None, *, history: bool = True) -> BusStatus:
        """Count unfinished messages and, with `history`, recently finished ones."""
        return BusOperations(self._bus, workspace=workspace).status(history=history)

    def trace(self, request_id: str, workspace: str | None) -> list[TraceStep]:
        """Return the rows of a request or trace id, oldest first."""
        return BusOperations(self._bus, workspace=workspace).trace(request_id)

    def redrive(self, request_id: str | None, workspace: str | None, *, by: str) -> int:
        """Return DLQ messages, of one request or of all, to PENDING. Return their number."""
        # The messages' dead letters are marked as redriven too.
        with self._bus.write() as connection:
            rows = BusOperations(self._bus, workspace=workspace).redrive_in(connection, request_id)
            if rows:
                self._bus.report_redriven(connection, [dead_letter_subject(row) for row in rows], by=by)
                data = {"workspace_id": workspace, "count": len(rows)}
                write_audit_entries(connection, [build_audit_entry(by, "bus.redriven", request_id or "all", data)])
        return len(rows)

    def prune(self, age: timedelta, *, limit: int, dry_run: bool) -> int:
        """Delete a batch of messages that finished more than `age` ago."""
        return BusOperations(self._bus).prune(age, limit=limit, dry_run=dry_run)

    def _find_sessions(self, connection: Connection, routes: Collection[RouteKey]) -> dict[RouteKey, SessionId]:
        c = bus_routes.c
        state = select(sessions.c.state).where(sessions.c.id == c.session_id).scalar_subquery()
        query = select(c.workspace_id, c.capability, c.route, c.session_id).where(
            self._bus.among(c.route, {key.route for key in routes}), state == SessionState.OPEN
        )
        return {key: row[3] for row in connection.execute(query).all() if (key := RouteKey(*row[:3])) in routes}


def _link_runs(connection: Connection, accepted: Mapping[int, AcceptedRun]) -> None:
    if accepted:
        inbox = bus_tables.inbox
        link = update(inbox).where(inbox.c.seq == bindparam("row"))
        link = link.values(state=InboxState.CONSUMED.value, target=bindparam("run"), due_at=null(), error_code=null())
        connection.execute(link, [{"row": row, "run": result.run.id} for row, result in accepted.items()])
