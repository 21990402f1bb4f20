"""Find the messages in a caller's outbox that still await a response."""

from collections.abc import Callable, Collection, Sequence
from itertools import batched
from typing import Any, NamedTuple

from sqlalchemy import func, select, update

from oah.adapters.sql.schema.bus_messages import AWAITING_RESPONSE
from oah.bus.sql.database import BusDatabase
from oah.bus.sql.operations import is_answered, is_recent
from oah.bus.sql.outbox import count_fitting
from oah.core.model.messaging.bus import BATCH_SIZE, MessageKind, OutboxState


class OverdueRequest(NamedTuple):
    """A request that missed its deadline."""

    frame: bytes
    was_sent: bool


class UnansweredMessages:
    """Queries on the rows marked `AWAITING_RESPONSE`. Except for `adopt`, their cost does not grow with history."""

    def __init__(self, database: BusDatabase, owner: str) -> None:
        self._database = database
        self._owner = owner
        self._table = database.tables.outbox
        self._c = c = self._table.c
        self._owned = c.owner == owner
        self._answered = is_answered(database.tables)
        self._marked = self._owned & (c.due_at == AWAITING_RESPONSE)
        self._sent = self._marked & (c.state == OutboxState.ACKED)

    def adopt(self) -> None:
        """Set `AWAITING_RESPONSE` on the recent unanswered messages that release 0.2.0 sent without that mark."""
        unmarked = (self._owned, self._c.state == OutboxState.ACKED, self._c.due_at.is_(None))
        self._update_all((is_recent(self._table), *unmarked, ~self._answered), due_at=AWAITING_RESPONSE)

    def forget_answered(self) -> None:
        """Remove the marks and deadlines of answered messages."""
        self._update_all((self._marked, self._answered), due_at=None, deadline=None)

    def list_overdue(self, grace_us: int | None) -> list[OverdueRequest]:
        """Return requests that expired unsent and, if there is a grace period, sent ones that have exceeded it."""
        c = self._c
        requests = select(c.frame).where(c.kind == MessageKind.REQUEST, ~self._answered).limit(BATCH_SIZE)
        with self._database.snapshot() as (connection, now):
            unsent = requests.where(self._marked, c.state == OutboxState.EXPIRED)
            found = [OverdueRequest(frame, was_sent=False) for frame in connection.scalars(unsent)]
            if grace_us is not None:
                sent = requests.where(self._owned, c.deadline <= now - grace_us, c.generation.is_not(None))
                found += [OverdueRequest(frame, was_sent=True) for frame in connection.scalars(sent)]
        return found

    def list_waiting(self, min_wait_us: int | None) -> list[int]:
        """Return the sorted sequence numbers of the messages that were sent but not answered.

        With `min_wait_us`, a route is included only if the relay read one of its unanswered messages at least that many
        microseconds ago.
        """
        c = self._c
        with self._database.snapshot() as (connection, now):
            rows = connection.execute(select(c.seq, c.route, c.finished_at).where(self._sent, ~self._answered)).all()
        routes = {route for _, route, at in rows if min_wait_us is None or (at and at <= now - min_wait_us)}
        return sorted(row.seq for row in rows if row.route in routes)

    def load_batch(self, rows: Sequence[int]) -> dict[int, bytes]:
        """Return the frames of the first rows that are still unanswered and fit into one broker entry."""
        c, among = self._c, self._database.among
        with self._database.snapshot() as (connection, _):
            query = select(c.seq, func.length(c.frame)).where(among(c.seq, rows), ~self._answered).order_by(c.seq)
            sizes = {row[0]: row[1] for row in connection.execute(query)}
            chosen = among(c.seq, list(sizes)[: count_fitting(sizes.values())])
            return {row[0]: row[1] for row in connection.execute(select(c.seq, c.frame).where(chosen).order_by(c.seq))}

    def find_previous(self, rows: Sequence[int], routes: Collection[str]) -> dict[str, tuple[int, str]]:
        """Return the sequence number and ID of the last request that was sent before a batch, for each route.

        `rows` has the batch's sequence numbers. A route is left out if that request has been answered.
        """
        c, among = self._c, self._database.among
        # The addition keeps the planner on the index of marks instead of the whole history.
        earlier = (among(c.route, routes), c.seq + 0 < rows[-1], c.seq.not_in(rows), c.kind == MessageKind.REQUEST)
        with self._database.snapshot() as (connection, _):
            latest = connection.scalars(select(func.max(c.seq)).where(self._sent, *earlier).group_by(c.route)).all()
            if not latest:
                return {}
            query = select(c.route, c.seq, c.correlation_id).where(among(c.seq, latest), ~self._answered)
            return {route: (row, request_id) for route, row, request_id in connection.execute(query)}

    def rewrite(self, request_id: str, change: Callable[[bytes], bytes]) -> bytes | None:
        """Apply a change to the frame of a request, and return the new frame."""
        c = self._c
        request = (self._owned, c.correlation_id == request_id, c.kind == MessageKind.REQUEST)
        with self._database.locked(self._owner) as (connection, _):
            if (stored := connection.scalar(select(c.frame).where(*request))) is None:
                return None
            frame = change(stored)
            connection.execute(update(self._table).where(*request).values(frame=frame))
        return frame

    def _update_all(self, conditions: Sequence[Any], **values: int | None) -> None:
        """Update rows in batches, taking the write lock only if there are any."""
        with self._database.snapshot() as (connection, _):
            rows = connection.scalars(select(self._c.seq).where(*conditions)).all()
        for batch in batched(rows, BATCH_SIZE):
            chosen = self._database.among(self._c.seq, batch)
            unleased = func.coalesce(self._c.due_at, AWAITING_RESPONSE) == AWAITING_RESPONSE
            with self._database.locked(self._owner) as (connection, _):
                connection.execute(update(self._table).where(chosen, unleased).values(**values))
