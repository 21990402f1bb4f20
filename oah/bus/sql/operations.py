"""Count, trace, redrive and prune the rows of the bus tables."""

from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from sqlalchemy import Connection, Table, delete, exists, func, select

from oah.adapters.sql.columns import MICROSECOND, from_us
from oah.adapters.sql.schema.bus_messages import (
    AWAITING_RESPONSE,
    DEAD,
    OPEN,
    UNCONFIRMED,
    UNSENT,
    BusTables,
    reset_dead_rows,
)
from oah.bus.sql.database import BusDatabase
from oah.bus.sql.records import BusStatus, TraceStep
from oah.core.model.messaging.bus import AGENTS, BATCH_SIZE, InboxState, MessageKind, OutboxState

HISTORY_ROWS = 100_000
"""Counts of finished messages and searches by trace id cover this many recent rows of each table."""
MAX_TRACE_ROWS = 1000


class BusOperations:
    """Operator queries, optionally limited to one workspace or one owner."""

    def __init__(self, database: BusDatabase, *, workspace: str | None = None, owner: str | None = None) -> None:
        self._database = database
        self._outbox, self._inbox, _ = database.tables
        self._filters = {"workspace_id": workspace, "owner": owner}

    def status(self, *, history: bool = True) -> BusStatus:
        """Count unfinished messages and, with `history`, recently finished ones."""
        outbox, inbox = self._outbox, self._inbox
        with self._database.snapshot() as (connection, now):
            undelivered = [*self._count(connection, outbox, UNSENT), *self._count(connection, outbox, UNCONFIRMED)]
            sent = [*undelivered, *self._count(connection, outbox, DEAD)]
            received = unfinished = self._count(connection, inbox, OPEN)
            awaited = (outbox.c.due_at == AWAITING_RESPONSE, outbox.c.state == OutboxState.ACKED)
            unfinished = [*unfinished, *self._count(connection, outbox, *awaited, ~is_answered(self._database.tables))]
            if history:
                finished = (outbox.c.finished_at.is_not(None), outbox.c.state != OutboxState.DLQ)
                sent += self._count(connection, outbox, is_recent(outbox), *finished)
                received = [*received, *self._count(connection, inbox, is_recent(inbox), inbox.c.finished_at > 0)]
        inbox_counts = {state.value: sum(row.total for row in received if row.state == state) for state in InboxState}
        inbox_counts[InboxState.DUPLICATE_SUPPRESSED.value] = sum(row.duplicates for row in received)
        return BusStatus(
            outbox={state.value: sum(row.total for row in sent if row.state == state) for state in OutboxState},
            inbox=inbox_counts,
            open_requests=sum(
                row.total for row in unfinished if row.kind == MessageKind.REQUEST and row.owner != AGENTS
            ),
            undelivered=sum(row.total for row in undelivered),
            oldest_undelivered_seconds=max(0, now - min((row.oldest for row in undelivered), default=now)) / 1e6,
        )

    def trace(self, request_id: str) -> list[TraceStep]:
        """Return the rows of a request id or of a recent trace id, oldest first."""
        with self._database.snapshot() as (connection, _):
            steps = self._find_steps(connection, "correlation_id", request_id)
            return steps or self._find_steps(connection, "trace_id", request_id)

    def redrive(self, request_id: str | None = None) -> int:
        """Return DLQ messages, of one request or of all, to PENDING. Return their number."""
        with self._database.write() as connection:
            return len(self.redrive_in(connection, request_id))

    def redrive_in(self, connection: Connection, request_id: str | None) -> Sequence[Any]:
        """Redrive in the caller's transaction, and return the affected rows."""
        chosen = [] if request_id is None else [self._outbox.c.correlation_id == request_id]
        return reset_dead_rows(connection, self._outbox, *self._scope(self._outbox), *chosen)

    def prune(self, age: timedelta, *, limit: int = BATCH_SIZE, dry_run: bool = False) -> int:
        """Delete up to `limit` rows per table that finished more than `age` ago. A dry run counts all of them."""
        count = 0
        for table in (self._outbox, self._inbox):
            with self._database.snapshot() as (connection, now):
                cutoff = now - age // MICROSECOND
                # Sequence numbers follow creation time, so the scan can stop at the first recent row.
                first_recent = select(table.c.seq).where(table.c.created_at > cutoff).order_by(table.c.seq).limit(1)
                aged = (*self._scope(table), table.c.finished_at <= cutoff)
                query = select(table.c.seq).where(*aged, table.c.seq < (connection.scalar(first_recent) or 2**62))
                if dry_run:
                    count += connection.execute(query.with_only_columns(func.count(table.c.seq))).scalar_one()
                    continue
                rows = connection.execute(query.order_by(table.c.seq).limit(limit)).scalars().all()
            if rows:
                with self._database.write() as connection:
                    statement = delete(table).where(self._database.among(table.c.seq, rows), *aged)
                    count += connection.execute(statement).rowcount
        return count

    def prune_answered(self, age: timedelta, *, unread: bool) -> int:
        """Delete a batch of a caller's requests that were answered or expired more than `age` ago.

        A request whose response was neither taken nor read is kept, unless `unread` is set.
        """
        outbox, inbox = self._outbox, self._inbox
        with self._database.locked("prune") as (connection, now):
            cutoff = now - age // MICROSECOND
            answered = select(inbox.c.correlation_id).where(
                *self._scope(inbox), inbox.c.kind == MessageKind.RESPONSE, inbox.c.created_at <= cutoff
            )
            if not unread:
                answered = answered.where((inbox.c.state == InboxState.CONSUMED) | (inbox.c.attempts > 0))
            expired = select(outbox.c.correlation_id).where(
                *self._scope(outbox), outbox.c.state == OutboxState.EXPIRED, outbox.c.finished_at <= cutoff
            )
            ids = set(connection.execute(answered.union_all(expired).limit(BATCH_SIZE)).scalars())
            for table in (outbox, inbox):
                chosen = self._database.among(table.c.correlation_id, ids)
                connection.execute(delete(table).where(chosen, *self._scope(table)))
        return len(ids)

    def _scope(self, table: Table) -> list[Any]:
        return [table.c[name] == value for name, value in self._filters.items() if value is not None]

    def _count(self, connection: Connection, table: Table, *conditions: Any) -> Sequence[Any]:
        keys = (table.c.owner, table.c.state, table.c.kind)
        query = select(*keys, func.count().label("total"), func.min(table.c.created_at).label("oldest"))
        if table is self._inbox:
            query = query.add_columns(func.sum(table.c.duplicates).label("duplicates"))
        return connection.execute(query.where(*self._scope(table), *conditions).group_by(*keys)).all()

    def _find_steps(self, connection: Connection, column: str, value: str) -> list[TraceStep]:
        steps = []
        for box, table in (("inbox", self._inbox), ("outbox", self._outbox)):
            query = select(*(each for each in table.c if each.name != "frame"))
            query = query.where(table.c[column] == value, *self._scope(table)).limit(MAX_TRACE_ROWS)
            if column == "trace_id":
                query = query.where(is_recent(table))
            steps += [_build_step(box, row) for row in connection.execute(query).mappings()]
        return sorted(steps, key=lambda step: step.at)


def is_answered(tables: BusTables) -> Any:
    """Build the condition that an outbox row has a response in its owner's inbox."""
    sent, received = tables.outbox.c, tables.inbox.c
    same = (received.correlation_id == sent.correlation_id, received.owner == sent.owner)
    return exists().where(*same, received.kind == MessageKind.RESPONSE)


def is_recent(table: Table) -> Any:
    """Build the condition that a row is among the latest `HISTORY_ROWS`."""
    return table.c.seq > select(func.max(table.alias().c.seq)).scalar_subquery() - HISTORY_ROWS


def _build_step(box: str, row: Any) -> TraceStep:
    return TraceStep(
        at=from_us(row["created_at"]),
        role="runtime" if row["owner"] == AGENTS else row["owner"].partition(":")[0],
        box=box,
        kind=row["kind"].partition(":")[0],
        state=row["state"],
        message_id=row["message_id"],
        request_id=row["correlation_id"],
        trace_id=row["trace_id"],
        workspace_id=row["workspace_id"] or None,
        target=row.get("stream") or row.get("target"),
        attempts=row["attempts"],
        duplicates=row.get("duplicates", 0),
        error_code=row["error_code"],
        error_message=row["error_message"],
    )
