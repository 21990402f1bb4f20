"""Store the messages that a participant has received, and suppress duplicates."""

import hashlib
import secrets
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from datetime import timedelta
from typing import Any

from sqlalchemy import Connection, bindparam, delete, false, func, or_, select, update

from oah.adapters.sql.columns import MICROSECOND
from oah.adapters.sql.schema.bus_messages import DEAD_LETTER_PREFIX, OPEN, RECEIVED
from oah.bus.frames import encode_frame, load_envelope
from oah.bus.sql.database import BusDatabase
from oah.bus.sql.outbox import SqlOutbox
from oah.bus.sql.records import Arrival, Completion, InboxMessage
from oah.bus.sql.repeats import Repeats
from oah.core.model.ids import WorkspaceId
from oah.core.model.messaging.bus import BATCH_SIZE, ERASED, Envelope, InboxState, MessageKind
from oah.errors import Unauthorized
from oah.ports.store.maintenance.dead_letters import DeadLetterKind, NewDeadLetter

WORKSPACE_LIMIT = "workspace_limit"
"""Error code of a deferred request that makes all other requests of its workspace wait too."""
LOCAL = "local"
"""Target of a response that a caller made itself at a deadline."""

type _Identity = tuple[str, str, str]
"""Correlation id, kind and workspace."""


class SqlInbox:
    """The inbox rows of one owner. Writes hold the owner's lock, so sequence numbers follow stream order."""

    def __init__(self, database: BusDatabase, owner: str, outbox: SqlOutbox) -> None:
        self._database = database
        self._owner = owner
        self._outbox = outbox
        self._repeats = Repeats(database, owner, outbox)
        self._table = database.tables.inbox
        self._c = c = self._table.c
        self._owned = c.owner == owner
        self._messages = select(c.seq, c.workspace_id, c.frame, c.target, c.attempts, c.token)
        other = self._table.alias("other").c
        waiting = (other.owner == owner, other.due_at > bindparam("now"))
        unblocked = c.route.not_in(select(other.route).where(*waiting)) & c.workspace_id.not_in(
            select(other.workspace_id).where(*waiting, other.error_code == WORKSPACE_LIMIT)
        )
        received = self._messages.where(self._owned, RECEIVED).order_by(c.seq).limit(BATCH_SIZE)
        self._received = received
        self._ready = received.where((c.kind == MessageKind.CANCEL) | unblocked)

    def receive(self, arrivals: Sequence[Arrival]) -> list[InboxState]:
        """Atomically store first deliveries with their outgoing messages. Return the state of each delivery."""
        identities = [_identify(arrival) for arrival in arrivals]
        first: dict[_Identity, Arrival] = {}
        duplicates: Counter[_Identity] = Counter()
        states = []
        with self._database.locked(self._owner) as (connection, now):
            latest = dict(zip(identities, arrivals, strict=True))
            positions = self._load_positions(connection, latest)
            for identity, arrival in zip(identities, arrivals, strict=True):
                known = positions.get(identity)
                states.append(arrival.state if known is None else InboxState.DUPLICATE_SUPPRESSED)
                if known is None:
                    first[identity] = arrival
                elif arrival.position != known:  # Otherwise another reader has just stored the same broker entry.
                    duplicates[identity] += 1
                positions[identity] = arrival.position
            self._store(connection, first, now)
            self._count_duplicates(connection, duplicates, positions)
            if requests := [latest[identity] for identity in duplicates if identity[1] == MessageKind.REQUEST]:
                self._repeats.answer(connection, requests, now)
        return states

    def find_targets(self, request_ids: Collection[str]) -> dict[str, str | None]:
        """Return the target of each stored request.

        A request that was refused as unauthorized is left out, because it may be sent again with another key.
        """
        if not request_ids:
            return {}
        c = self._c
        query = select(c.correlation_id, c.target, c.error_code).where(
            self._database.among(c.correlation_id, request_ids), c.kind == MessageKind.REQUEST, self._owned
        )
        with self._database.snapshot() as (connection, _):
            return {id_: target for id_, target, code in connection.execute(query) if code != Unauthorized.code}

    def find(self, kind: str, correlation_ids: Collection[str]) -> list[InboxMessage]:
        """Return the messages of one kind with these correlation ids."""
        if not correlation_ids:
            return []
        c = self._c
        query = self._messages.where(self._database.among(c.correlation_id, correlation_ids), c.kind == kind)
        with self._database.snapshot() as (connection, _):
            return _load(connection, query.where(self._owned))

    def ready(self, kind: MessageKind | None = None) -> list[InboxMessage]:
        """Return the oldest RECEIVED messages whose route is neither leased nor deferred. Cancellations never wait."""
        with self._database.snapshot() as (connection, now):
            return _load(connection, self._ready if kind is None else self._ready.where(self._c.kind == kind), now=now)

    def overdue(self) -> list[InboxMessage]:
        """Return open requests whose recorded deadline has passed."""
        with self._database.snapshot() as (connection, now):
            return _load(connection, self._messages.where(self._owned, self._c.deadline <= now).limit(BATCH_SIZE))

    def has_open(self) -> bool:
        """Return whether any row has work left."""
        with self._database.snapshot() as (connection, _):
            return connection.execute(select(self._c.seq).where(self._owned, OPEN).limit(1)).first() is not None

    def complete(self, completions: Sequence[Completion]) -> int:
        """Atomically close rows and enqueue their responses, unless a row's target or token has changed."""
        if not completions:
            return 0
        with self._database.locked(self._owner) as (connection, now):
            rows = self.filter_unchanged(connection, [completion.message for completion in completions])
            valid = [completion for completion in completions if completion.message.row in rows]
            self._outbox.add(connection, [each.outgoing for each in valid if each.outgoing], now)
            self._close(connection, rows, now, state=InboxState.CONSUMED, error_code=None, error_message=None)
            for message, _, error in valid:
                if error is not None:
                    reason = {"error_code": error.code, "error_message": error.message}
                    self.update_rows(connection, [message.row], state=InboxState.REJECTED, **reason)
        return len(valid)

    def lease_request(self, lease: timedelta, capabilities: Collection[str]) -> InboxMessage | None:
        """Lease the oldest request for one of the capabilities whose route has no other leased request."""
        query = self._ready.where(self._c.kind == MessageKind.REQUEST, self._is_for(capabilities)).limit(1)
        with self._database.snapshot() as (connection, now):
            if connection.execute(query, {"now": now}).first() is None:
                return None
        with self._database.locked(self._owner) as (connection, now):
            for message in _load(connection, query, now=now):
                token, attempts, due_at = secrets.token_hex(8), message.attempts + 1, now + lease // MICROSECOND
                self.update_rows(connection, [message.row], token=token, attempts=attempts, due_at=due_at)
                return message._replace(token=token, attempts=attempts)
        return None

    def unserved(self, capabilities: Collection[str], age: timedelta) -> list[InboxMessage]:
        """Return the unleased requests that have waited at least `age` and are for none of the `capabilities`."""
        query = self._ready.where(self._c.kind == MessageKind.REQUEST, ~self._is_for(capabilities))
        with self._database.snapshot() as (connection, now):
            return _load(connection, query.where(self._c.created_at <= now - age // MICROSECOND), now=now)

    def _is_for(self, capabilities: Collection[str]) -> Any:
        route = func.substr(self._c.route, func.length(self._c.workspace_id) + 2)
        return or_(false(), *(func.substr(route, 1, len(name) + 1) == f"{name}/" for name in capabilities))

    def mark_read(self, request_ids: Collection[str]) -> None:
        """Record that responses were returned to the application, which allows pruning them."""
        c = self._c
        unread = select(c.seq).where(self._database.among(c.correlation_id, request_ids), self._owned, c.attempts == 0)
        with self._database.write() as connection:
            self.update_rows(connection, connection.scalars(unread.with_for_update(skip_locked=True)).all(), attempts=1)

    def renew(self, messages: Sequence[InboxMessage], lease: timedelta) -> set[int]:
        """Extend leases. Return the rows that are still held."""
        with self._database.locked(self._owner) as (connection, now):
            rows = self.filter_unchanged(connection, messages)
            self.update_rows(connection, rows, due_at=now + lease // MICROSECOND)
        return rows

    def take(self, connection: Connection, limit: int, now: int) -> list[InboxMessage]:
        """Consume the oldest RECEIVED messages in the caller's transaction."""
        oldest = self._received.with_only_columns(self._c.seq).limit(limit).with_for_update(skip_locked=True)
        rows = connection.execute(oldest).scalars().all()
        if not rows:
            return []
        # SQLite has no row locks, so the update checks the state again.
        take = update(self._table).where(self._database.among(self._c.seq, rows), self._c.state != InboxState.CONSUMED)
        take = take.values(state=InboxState.CONSUMED, finished_at=now)
        return sorted(_load(connection, take.returning(*self._messages.selected_columns)))

    def filter_unchanged(self, connection: Connection, messages: Sequence[InboxMessage]) -> set[int]:
        """Return the rows that are still open with the same target and token. Requires the owner's lock."""
        c = self._c
        expected = {(message.row, message.target, message.token, None) for message in messages}
        rows = self._database.among(c.seq, [message.row for message in messages])
        found = connection.execute(select(c.seq, c.target, c.token, c.finished_at).where(rows)).all()
        return {row[0] for row in found if tuple(row) in expected}

    def update_rows(self, connection: Connection, rows: Collection[int], **values: Any) -> None:
        """Set columns of these rows."""
        if rows:
            connection.execute(update(self._table).where(self._database.among(self._c.seq, rows)).values(**values))

    def store_erased(
        self, connection: Connection, request: Envelope, workspace: str, now: int, *, target: str | None
    ) -> None:
        """Record a blank request, so that every later message with its ID is a duplicate. Requires the owner's lock."""
        arrival = Arrival(encode_frame(request), 0, request, InboxState.CONSUMED, workspace, target=target)
        row = self._build_row(_identify(arrival), arrival, now) | {"route": "", "error_code": ERASED}
        self._database.insert_missing(connection, self._table, [row])

    def _close(self, connection: Connection, rows: Collection[int], now: int, **values: Any) -> None:
        self.update_rows(connection, rows, finished_at=now, deadline=None, due_at=None, token=None, **values)

    def _load_positions(self, connection: Connection, arrivals: Mapping[_Identity, Arrival]) -> dict[_Identity, int]:
        """Return the last stream position of each arrival that the inbox already has.

        Three kinds of row are provisional. A locally created response is overwritten with the real one. A progress
        message, and a request that was refused as unauthorized, are deleted, so that the next one counts as new.

        The response or cancellation of an erased request counts as known, so that its content is not stored again.
        """
        c = self._c
        query = select(c.correlation_id, c.kind, c.workspace_id, c.position, c.seq, c.target, c.error_code).where(
            self._database.among(c.correlation_id, {identity[0] for identity in arrivals}), self._owned
        )
        positions = {}
        for row in connection.execute(query).all():
            if row.error_code == ERASED:
                later = [(row[0], kind, row[2]) for kind in (MessageKind.RESPONSE.value, MessageKind.CANCEL.value)]
                positions.update({each: arrivals[each].position for each in later if each in arrivals})
            if (arrival := arrivals.get(identity := (row[0], row[1], row[2]))) is None:
                continue
            if row.kind == MessageKind.RESPONSE and row.target == LOCAL:
                self.update_rows(connection, [row.seq], frame=arrival.frame, target=arrival.target)
            is_new = arrival.position != row.position
            is_refused = row.kind == MessageKind.REQUEST and row.error_code == Unauthorized.code
            if is_new and (is_refused or row.kind == MessageKind.PROGRESS):
                match = {"correlation_id": row.correlation_id, "workspace_id": row.workspace_id, "owner": self._owner}
                match |= {} if is_refused else {"kind": row.kind}
                for table in (self._table, self._database.tables.outbox):
                    connection.execute(delete(table).filter_by(**match))
            else:
                positions[identity] = row.position
        return positions

    def _store(self, connection: Connection, arrivals: Mapping[_Identity, Arrival], now: int) -> None:
        rows = [self._build_row(identity, arrival, now) for identity, arrival in arrivals.items()]
        self._database.insert_missing(connection, self._table, rows)
        self._outbox.add(connection, [each.outgoing for each in arrivals.values() if each.outgoing], now)
        self._close(connection, [each.closes for each in arrivals.values() if each.closes is not None], now)
        letters = [
            NewDeadLetter(
                id=f"dl_bus_{secrets.token_hex(12)}",
                workspace_id=WorkspaceId(workspace),
                kind=DeadLetterKind.POISON,
                subject=DEAD_LETTER_PREFIX + kind,
                code=arrival.error.code,
                reason=arrival.error.message,
                payload={"request_id": correlation_id},
                payload_bytes=arrival.frame,
            )
            for (correlation_id, kind, workspace), arrival in arrivals.items()
            if arrival.poison and arrival.error is not None
        ]
        self._database.report_dead(connection, letters)

    def _build_row(self, identity: _Identity, arrival: Arrival, now: int) -> dict[str, Any]:
        envelope, error = arrival.envelope, arrival.error
        return {
            "owner": self._owner,
            "correlation_id": identity[0],
            "kind": identity[1],
            "workspace_id": identity[2],
            "message_id": envelope.id if envelope else "",
            "trace_id": envelope.trace_id if envelope else "",
            "route": build_route_column(arrival.workspace, envelope.capability, envelope.route) if envelope else "",
            "state": str(arrival.state),
            "deadline": arrival.deadline,
            "position": arrival.position,
            "error_code": error.code if error else None,
            "error_message": error.message if error else None,
            "created_at": now,
            "finished_at": None if arrival.open else now,
            "target": arrival.target,
            "frame": arrival.frame,
        }

    def _count_duplicates(
        self, connection: Connection, duplicates: Mapping[_Identity, int], positions: Mapping[_Identity, int]
    ) -> None:
        if not duplicates:
            return
        c = self._c
        matches = (c.correlation_id == bindparam("id"), c.kind == bindparam("type"), c.workspace_id == bindparam("ws"))
        statement = update(self._table).where(self._owned, *matches)
        connection.execute(
            statement.values(duplicates=c.duplicates + bindparam("count"), position=bindparam("latest")),
            [
                {"id": key[0], "type": key[1], "ws": key[2], "count": count, "latest": positions[key]}
                for key, count in duplicates.items()
            ],
        )


def build_route_column(workspace: str, capability: str, route: str) -> str:
    """Return the value that identifies a route in an inbox."""
    return f"{workspace}/{capability}/{route}"


def _identify(arrival: Arrival) -> _Identity:
    envelope = arrival.envelope
    if envelope is not None and not arrival.poison:
        return envelope.correlation_id, str(envelope.kind), arrival.workspace
    digest = hashlib.sha256(arrival.frame).hexdigest()[:32]
    return envelope.correlation_id if envelope else f"poison_{digest}", f"poison:{digest}", arrival.workspace


def _load(connection: Connection, statement: Any, **parameters: int) -> list[InboxMessage]:
    return [
        InboxMessage(row, workspace, load_envelope(frame), target, attempts, token)
        for row, workspace, frame, target, attempts, token in connection.execute(statement, parameters).all()
    ]
