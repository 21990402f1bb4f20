"""Store the messages that a participant sends, and lease them to dispatchers in route order."""

import secrets
from collections.abc import Callable, Collection, Iterable, Sequence
from datetime import timedelta
from itertools import accumulate
from typing import Any, NamedTuple

from sqlalchemy import ColumnElement, Connection, Update, bindparam, delete, func, select, update

from oah.adapters.sql.columns import MICROSECOND
from oah.adapters.sql.schema.bus_messages import AWAITING_RESPONSE, DEAD_LETTER_PREFIX, UNCONFIRMED, UNSENT
from oah.bus.brokers.transport import StreamState
from oah.bus.frames import load_envelope
from oah.bus.sql.database import BusDatabase
from oah.bus.sql.records import ClaimedBatch, Outgoing
from oah.core.model.messaging.bus import BATCH_SIZE, RELAY, Envelope, InboxState, MessageKind, OutboxState
from oah.errors import LeaseError, OahError
from oah.ports.store.maintenance.dead_letters import DeadLetterKind, NewDeadLetter
from oah.ports.telemetry import Telemetry

MAX_BATCH_BYTES = 256 * 1024
_UNLEASED = {"token": None, "due_at": None}
_NO_ERROR = {"error_code": None, "error_message": None}


class SentRequest(NamedTuple):
    """A request in a caller's outbox."""

    envelope: Envelope
    state: OutboxState
    error_code: str | None
    error_message: str | None


def dead_letter_subject(row: Any) -> str:
    """Return the dead letter subject of an outbox row."""
    return f"{DEAD_LETTER_PREFIX}{row.correlation_id}:{row.seq}"


def count_fitting(sizes: Iterable[int]) -> int:
    """Return how many leading frames fit into one broker entry. The first always does."""
    return max(1, sum(total <= MAX_BATCH_BYTES for total in accumulate(sizes)))


class SqlOutbox:
    """The outbox rows of one owner.

    Rows are claimed by state, never by a high-water mark, because transactions commit out of sequence order.


    """

    def __init__(
        self, database: BusDatabase, owner: str, telemetry: Telemetry, *, awaits_responses: bool = False
    ) -> None:
        self._database = database
        self._owner = owner
        self._telemetry = telemetry
        self._table = database.tables.outbox
        self._c = self._table.c
        self._owned = self._c.owner == owner
        self._sent = {**_UNLEASED, "due_at": AWAITING_RESPONSE if awaits_responses else None}
        self._awaits_responses = awaits_responses
        self._next_stream = (
            select(self._c.stream)
            .where(self._owned, UNSENT, self._c.stream > bindparam("after"))
            .order_by(self._c.stream)
            .limit(1)
        )

    def add(self, connection: Connection, messages: Sequence[Outgoing], now: int, *, kind: str | None = None) -> int:
        """Insert messages in the caller's transaction, skipping those that exist. Return the number inserted."""
        rows = [
            {
                "owner": self._owner,
                "workspace_id": envelope.workspace or "",
                "correlation_id": envelope.correlation_id,
                "kind": kind or str(envelope.kind),
                "message_id": envelope.id,
                "trace_id": envelope.trace_id,
                "route": envelope.route,
                "state": str(OutboxState.PENDING),
                "deadline": deadline,
                "created_at": now,
                "stream": stream,
                "frame": frame,
            }
            for stream, envelope, frame, deadline in messages
        ]
        return self._database.insert_missing(connection, self._table, rows)

    def replace(self, connection: Connection, messages: Sequence[Outgoing], now: int, *, kind: str) -> None:
        """Insert messages in place of earlier ones with the same correlation id, workspace and kind."""
        for envelope in (message.envelope for message in messages):
            identity = {"correlation_id": envelope.correlation_id, "workspace_id": envelope.workspace or ""}
            connection.execute(delete(self._table).where(self._owned).filter_by(kind=kind, **identity))
        self.add(connection, messages, now, kind=kind)

    def list_registered(self, since: int) -> set[str]:
        """Return the capabilities that any process of this runtime has registered since a time."""
        c = self._c
        # Registration ids start with `reg_`, so the range uses the unique index in any collation.
        recent = (c.correlation_id.between("reg", "reh"), c.kind == MessageKind.REGISTER, c.created_at >= since)
        with self._database.snapshot() as (connection, _):
            frames = connection.scalars(select(c.frame).where(self._owned, *recent))
            return {load_envelope(frame).capability for frame in frames}

    def find_requests(self, connection: Connection, ids: Collection[str]) -> dict[str, SentRequest]:
        """Return the requests with these ids."""
        c = self._c
        query = select(c.correlation_id, c.owner, c.frame, c.state, c.error_code, c.error_message).where(
            self._database.among(c.correlation_id, ids), c.kind == MessageKind.REQUEST
        )
        return {
            id_: SentRequest(load_envelope(frame), OutboxState(state), code, message)
            for id_, owner, frame, state, code, message in connection.execute(query).all()
            if owner == self._owner
        }

    def pending_streams(self) -> list[str]:
        """Return the streams that have unsent messages."""
        # Each stream costs one index lookup.
        streams = [""]
        with self._database.snapshot() as (connection, _):
            while stream := connection.execute(self._next_stream, {"after": streams[-1]}).scalar():
                streams.append(stream)
        return streams[1:]

    def unconfirmed(self) -> list[tuple[str, str, int]]:
        """Return the stream, generation and lowest position of ACKED messages not yet known to be consumed."""
        keys = (self._c.stream, self._c.generation)
        query = select(*keys, func.min(self._c.position)).where(self._owned, UNCONFIRMED).group_by(*keys)
        with self._database.snapshot() as (connection, _):
            return [(row[0], row[1], row[2]) for row in connection.execute(query)]

    def reconcile(self, stream: str, state: StreamState) -> None:
        """Confirm consumed messages, and return those of another generation to PENDING."""
        with self._database.locked(self._owner) as (connection, now):
            self._reconcile(connection, stream, state, now)

    def claim(self, stream: str, state: StreamState | None, lease: timedelta, max_attempts: int) -> ClaimedBatch | None:
        """Reconcile, expire, then lease the next batch. `state` is None if the broker is unavailable."""
        # The attempt is counted now, so that a message that kills its sender reaches the DLQ.
        c = self._c
        with self._database.locked(self._owner) as (connection, now):
            self._expire(connection, now)
            if state is not None:
                self._reconcile(connection, stream, state, now)
                if state.full:
                    return None
            rows = self._select_batch(connection, stream, now, max_attempts)
            if not rows:
                return None
            token = secrets.token_hex(8)
            claim = self._update(self._database.among(c.seq, rows)).values(
                state=OutboxState.DISPATCHING, token=token, due_at=now + lease // MICROSECOND, attempts=c.attempts + 1
            )
            frames = {row[0]: row[1] for row in connection.execute(claim.returning(c.seq, c.frame)).all()}
        rows = [row for row in rows if row in frames]  # Pruning does not take the lock.
        return ClaimedBatch(token, rows, [frames[row] for row in rows]) if rows else None

    def mark_acked(self, batch: ClaimedBatch, generation: str, position: int) -> int:
        """Record that the broker accepted a batch. Return the number of rows still held under its token."""
        acked = self._update(self._held_by(batch)).values(
            state=OutboxState.ACKED, generation=generation, position=position, **self._sent, **_NO_ERROR
        )
        if not self._awaits_responses:
            acked = acked.values(deadline=None)
        with self._database.locked(self._owner) as (connection, _):
            count = connection.execute(acked).rowcount
            if self._owner == RELAY:
                self._consume_forwarded(connection, batch)
        self._count(OutboxState.ACKED, count)
        return count

    def expire(self) -> None:
        """Give up on messages whose deadline passed before they were first sent."""
        with self._database.locked(self._owner) as (connection, now):
            self._expire(connection, now)

    def postpone(self, batch: ClaimedBatch, error: OahError, delay: timedelta) -> None:
        """Schedule a batch's retry without counting this attempt, because the broker was unavailable."""
        with self._database.locked(self._owner) as (connection, now):
            retry = self._schedule_retry(self._held_by(batch), error, now + delay // MICROSECOND)
            connection.execute(retry.values(attempts=self._c.attempts - 1))

    def mark_failed(self, batch: ClaimedBatch, error: OahError, delay: Callable[[int], timedelta | None]) -> None:
        """Schedule each row's retry after `delay(attempts)`, or move it to the DLQ if that is None."""
        held = self._held_by(batch)
        with self._database.locked(self._owner) as (connection, now):
            for attempts in connection.execute(select(self._c.attempts).where(held).distinct()).scalars().all():
                rows = held & (self._c.attempts == attempts)
                if (pause := delay(attempts)) is None:
                    self._dead_letter(connection, rows, error, now)
                    continue
                retry = self._schedule_retry(rows, error, now + pause // MICROSECOND)
                self._count(OutboxState.RETRY_SCHEDULED, connection.execute(retry).rowcount)

    def _schedule_retry(self, rows: ColumnElement[bool], error: OahError, due_at: int) -> Update:
        reason = {"error_code": error.code, "error_message": error.message}
        return self._update(rows).values(state=OutboxState.RETRY_SCHEDULED, token=None, due_at=due_at, **reason)

    def _select_batch(self, connection: Connection, stream: str, now: int, max_attempts: int) -> list[int]:
        c, other = self._c, self._table.alias("other").c
        waiting = select(other.route).where(other.owner == self._owner, other.due_at > now, other.stream == stream)
        query = select(c.seq, c.attempts, func.length(c.frame)).where(
            self._owned, UNSENT, c.stream == stream, c.route.not_in(waiting)
        )
        found = connection.execute(query.order_by(c.seq).limit(BATCH_SIZE)).all()
        if exhausted := [row for row, attempts, _ in found if attempts >= max_attempts]:
            error = LeaseError("the sender stopped during the last permitted attempt")
            self._dead_letter(connection, self._database.among(c.seq, exhausted), error, now)
        sizes = {row: size for row, attempts, size in found if attempts < max_attempts}
        return list(sizes)[: count_fitting(sizes.values())]

    def _expire(self, connection: Connection, now: int) -> None:
        # A DISPATCHING row may have reached the broker, so it is sent again and its receiver decides.
        c = self._c
        unsent = (c.state == OutboxState.PENDING) | (c.state == OutboxState.RETRY_SCHEDULED)
        expire = self._update(self._owned, c.deadline <= now, c.generation.is_(None), unsent).values(
            state=OutboxState.EXPIRED,
            error_code="deadline_exceeded",
            error_message="the deadline passed before the request was sent",
            deadline=None,
            finished_at=now,
            **self._sent,
        )
        self._count(OutboxState.EXPIRED, connection.execute(expire).rowcount)

    def _reconcile(self, connection: Connection, stream: str, state: StreamState, now: int) -> None:
        c = self._c
        sent = self._update(self._owned, UNCONFIRMED, c.stream == stream)
        consumed = sent.where(c.generation == state.generation)
        if state.consumed is not None:
            consumed = consumed.where(c.position <= state.consumed)
        connection.execute(consumed.values(finished_at=now))
        lost = sent.where(c.generation != state.generation).values(state=OutboxState.PENDING, attempts=0)
        if count := connection.execute(lost).rowcount:
            self._telemetry.count("oah_bus_resent_total", count)

    def _consume_forwarded(self, connection: Connection, batch: ClaimedBatch) -> None:
        inbox, names = self._database.tables.inbox, ("correlation_id", "kind", "workspace_id", "owner")
        source = inbox.alias("source")
        first_hop = select(source.c.seq).where(*(source.c[name] == self._c[name] for name in names))
        rows = select(first_hop.scalar_subquery()).where(self._database.among(self._c.seq, batch.rows))
        found = [row for row in connection.execute(rows).scalars().all() if row is not None]
        consume = update(inbox).where(self._database.among(inbox.c.seq, found), inbox.c.state != InboxState.REJECTED)
        connection.execute(consume.values(state=InboxState.CONSUMED))

    def _dead_letter(self, connection: Connection, rows: ColumnElement[bool], error: OahError, now: int) -> None:
        fail = self._update(rows).values(
            state=OutboxState.DLQ, error_code=error.code, error_message=error.message, finished_at=now, **_UNLEASED
        )
        letters = [
            NewDeadLetter(
                id=f"dl_bus_{secrets.token_hex(12)}",
                workspace_id=row.workspace_id,
                kind=DeadLetterKind.OUTBOX,
                subject=dead_letter_subject(row),
                code=error.code,
                reason=error.message,
                payload={"request_id": row.correlation_id, "kind": row.kind, "stream": row.stream},
                payload_bytes=row.frame,
                attempts=row.attempts,
            )
            for row in connection.execute(fail.returning(self._table)).all()
        ]
        self._database.report_dead(connection, letters)
        self._count(OutboxState.DLQ, len(letters))

    def _held_by(self, batch: ClaimedBatch) -> ColumnElement[bool]:
        return self._database.among(self._c.seq, batch.rows) & (self._c.token == batch.token)

    def _update(self, *conditions: Any) -> Update:
        return update(self._table).where(*conditions)

    def _count(self, state: OutboxState, count: int) -> None:
        if count:
            self._telemetry.count("oah_bus_sent_total", count, state=state.lower())
