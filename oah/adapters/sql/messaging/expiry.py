"""Activate delayed messages and clean up expired messages, leases and mailboxes.

Reads exclude expired rows whether or not the sweep has run. However, a delayed message becomes visible only when the
sweep assigns its sequence number, and the sweep reports expired leases to waiting readers. Each step finds candidates
by index without locks, then locks sessions before mailboxes, each in ID order.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from sqlalchemy import ColumnElement, Table, and_, bindparam, delete, or_, select, tuple_, update

from oah.adapters.sql.columns import in_values
from oah.adapters.sql.db.transaction import Repository, Transaction
from oah.adapters.sql.messaging.agent_delivery import find_sender_sessions
from oah.adapters.sql.messaging.agent_enqueue import activate_delayed_message
from oah.adapters.sql.messaging.numbers import remember_last_number
from oah.adapters.sql.messaging.queue_groups import release_abandoned, release_group_lease
from oah.adapters.sql.messaging.quota import adjust_mailbox_count, delete_mailbox_row
from oah.adapters.sql.messaging.rows import (
    delete_message_rows,
    delete_superseded_messages,
    is_unexpired,
    lock_mailboxes,
    mark_mailboxes_changed,
    read_database_time,
)
from oah.adapters.sql.schema.messaging import (
    group_cursors,
    group_leases,
    mailboxes,
    message_keys,
    messages,
)
from oah.core.model.ids import MailboxId, MessageId, SessionId
from oah.core.model.messaging.mailbox import Mailbox
from oah.ports.store.messaging.mailboxes import MailboxSweepResult, SendReceipt

# These conditions must match the predicates of the partial indexes.
DELAYED = and_(messages.c.seq.is_(None), messages.c.settled_at.is_(None))
HAS_EXPIRY = and_(messages.c.expires_at.is_not(None), messages.c.settled_at.is_(None))
MAX_DELETES_PER_PASS = 5_000
"""Maximum number of messages deleted from expired mailboxes in one pass."""
GROUP_IDLE_TTL = timedelta(days=7)
"""Idle time after which a queue group's cursors are deleted."""


def _has_passed(column: ColumnElement[Any], parameter: str, *conditions: ColumnElement[bool]) -> ColumnElement[bool]:
    """Build an index probe for a row whose timestamp is not later than the parameter."""
    first = select(column).where(column <= bindparam(parameter), *conditions).order_by(column).limit(1)
    return first.scalar_subquery().is_not(None)


_IS_SWEEP_DUE = select(
    or_(
        _has_passed(messages.c.due_at, "now", DELAYED),
        _has_passed(messages.c.expires_at, "now", HAS_EXPIRY),
        _has_passed(group_leases.c.until, "now"),
        _has_passed(mailboxes.c.expires_at, "now"),
        _has_passed(message_keys.c.until, "now"),
        _has_passed(group_cursors.c.seen_at, "idle_since"),
    )
)
"""Has one probe for each step of the sweep, because most passes find nothing to do."""


@dataclass(slots=True)
class _SweepTotals:
    """Running totals of one sweep."""

    mailboxes: int = 0
    messages: int = 0
    due: int = 0
    freed: int = 0
    dead: int = 0
    sent: list[SendReceipt] = field(default_factory=list)
    changed: dict[MailboxId, int] = field(default_factory=dict)
    gone: list[MailboxId] = field(default_factory=list)


class MessageExpiryRepository(Repository):
    """Repository for the mailbox expiry sweep. Implements `MessageExpiryStore`, which documents the methods."""

    def sweep_mailboxes(self, *, limit: int = 500) -> MailboxSweepResult:
        totals = _SweepTotals()
        if self._is_sweep_due():
            self._activate_delayed(totals, limit)
            self._expire_messages(totals, limit)
            self._expire_leases(totals, limit)
            self._expire_mailboxes(totals, limit)
            self._prune_keys_and_groups(limit)
        return MailboxSweepResult(
            mailboxes=totals.mailboxes,
            messages=totals.messages,
            due=totals.due,
            freed=totals.freed,
            dead=totals.dead,
            sent=tuple(totals.sent),
            changed=tuple(totals.changed.items()),
            gone=tuple(totals.gone),
        )

    def find_mailboxes_with_expired_leases(self, mailboxes: Collection[MailboxId]) -> set[MailboxId]:
        if not mailboxes:
            return set()
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            is_expired = group_leases.c.until <= read_database_time(connection)
            in_mailbox = in_values(connection, group_leases.c.mailbox_id.concat(""), mailboxes)
            mailbox_ids = connection.execute(select(group_leases.c.mailbox_id).where(is_expired, in_mailbox)).scalars()
            return {MailboxId(mailbox_id) for mailbox_id in mailbox_ids}

    def _is_sweep_due(self) -> bool:
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            at = read_database_time(connection)
            return bool(connection.scalar(_IS_SWEEP_DUE, {"now": at, "idle_since": at - GROUP_IDLE_TTL}))

    def _activate_delayed(self, done: _SweepTotals, limit: int) -> None:
        rows = self._find_due_messages(messages.c.due_at, DELAYED, limit, among_all=True)
        if not rows:
            return
        sessions = {SessionId(row.session_id) for row in rows if row.session_id is not None}
        if sessions:
            with self._database.read() as connection:
                sessions |= find_sender_sessions(connection, sorted(sessions))
        with self._transaction(sessions) as transaction:
            connection = transaction.connection
            self._database.prefer_index_scans(connection)
            boxes = lock_mailboxes(connection, {row.mailbox_id for row in rows})
            at = read_database_time(connection)
            still_due = connection.execute(
                select(messages.c.id, messages.c.mailbox_id, messages.c.key, messages.c.sent_at, messages.c.expires_at)
                .where(
                    in_values(connection, messages.c.id, [row.id for row in rows]),
                    messages.c.seq.is_(None),
                    messages.c.settled_at.is_(None),
                    messages.c.due_at <= at,
                )
                .order_by(messages.c.due_at, messages.c.id)
            ).all()
            for mailbox_id, box in sorted(boxes.items()):
                in_mailbox = [
                    row
                    for row in still_due
                    if row.mailbox_id == mailbox_id and (row.expires_at is None or row.expires_at > at)
                ]
                if in_mailbox and is_unexpired(box, at):
                    done.sent += _assign_sequence_numbers(transaction, box, in_mailbox)
                    done.due += len(in_mailbox)
                    done.changed[box.id] = box.last_seq + len(in_mailbox)

    def _expire_messages(self, done: _SweepTotals, limit: int) -> None:
        rows = self._find_due_messages(messages.c.expires_at, HAS_EXPIRY, limit, among_all=False)
        if not rows:
            return
        with self._transaction() as transaction:
            connection = transaction.connection
            self._database.prefer_index_scans(connection)
            mailbox_ids = lock_mailboxes(connection, {row.mailbox_id for row in rows})
            # A redrive may have extended a message's life since the unlocked read.
            recheck = select(messages.c.id).where(
                in_values(connection, messages.c.id, [row.id for row in rows]),
                messages.c.expires_at <= read_database_time(connection),
            )
            expired = set(connection.execute(recheck).scalars())
            for mailbox_id in sorted(mailbox_ids):
                ids = [row.id for row in rows if row.mailbox_id == mailbox_id and row.id in expired]
                done.messages += delete_message_rows(transaction.hot, mailbox_id, ids)

    def _expire_leases(self, done: _SweepTotals, limit: int) -> None:
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            is_expired = group_leases.c.until <= read_database_time(connection)
            found = select(group_leases.c.mailbox_id).where(is_expired).order_by(group_leases.c.until).limit(limit)
            mailbox_ids = set(connection.execute(found).scalars())
        if not mailbox_ids:
            return
        with self._transaction() as transaction:
            connection = transaction.connection
            self._database.prefer_index_scans(connection)
            boxes = lock_mailboxes(connection, mailbox_ids)
            at = read_database_time(connection)
            abandoned = release_abandoned(connection, boxes, at)
            is_expired = and_(group_leases.c.until <= at, in_values(connection, group_leases.c.mailbox_id, boxes))
            rows = connection.execute(
                select(group_leases).where(is_expired).order_by(group_leases.c.until).limit(limit)
            ).all()
            for row in rows:
                done.dead += release_group_lease(transaction, boxes[row.mailbox_id], row, until=None)
            done.freed += abandoned + len(rows)
            touched = set(boxes) if abandoned else {row.mailbox_id for row in rows}
            mark_mailboxes_changed(connection, touched)
            for mailbox_id in touched:
                done.changed.setdefault(MailboxId(mailbox_id), 0)

    def _expire_mailboxes(self, done: _SweepTotals, limit: int) -> None:
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            dead = select(mailboxes.c.id).where(mailboxes.c.expires_at <= read_database_time(connection))
            mailbox_ids = connection.execute(dead.order_by(mailboxes.c.expires_at).limit(limit)).scalars().all()
        left = MAX_DELETES_PER_PASS
        for mailbox_id in mailbox_ids:
            if left <= 0:
                return
            left -= self._purge_expired_mailbox(done, mailbox_id, left)

    def _purge_expired_mailbox(self, done: _SweepTotals, name: str, limit: int) -> int:
        """Delete up to `limit` messages of an expired mailbox and return the count.

        The mailbox is deleted once it is empty.
        """
        with self._transaction() as transaction:
            connection = transaction.connection
            self._database.prefer_index_scans(connection)
            box = lock_mailboxes(connection, [name]).get(name)
            if box is None or is_unexpired(box, read_database_time(connection)):
                return 0
            in_mailbox = select(messages.c.id).where(messages.c.mailbox_id == name).limit(limit)
            ids = connection.execute(in_mailbox).scalars().all()
            if ids:
                connection.execute(delete(messages).where(in_values(connection, messages.c.id, ids)))
            done.messages += len(ids)
            if len(ids) < limit:
                for table in (group_leases, group_cursors, message_keys):
                    connection.execute(delete(table).where(table.c.mailbox_id == name))
                remember_last_number(transaction, box)
                uncounted = delete_mailbox_row(connection, name)
                done.mailboxes += 1
                done.gone.append(box.id)
                if uncounted:
                    adjust_mailbox_count(transaction, box.workspace_id, -uncounted)
        return len(ids)

    def _prune_keys_and_groups(self, limit: int) -> None:
        """Delete expired deduplication keys and the cursors of idle groups."""
        self._drop_old(message_keys, "until", timedelta(0), limit)
        self._drop_old(group_cursors, "seen_at", GROUP_IDLE_TTL, limit)

    def _drop_old(self, table: Table, column: str, age: timedelta, limit: int) -> None:
        keys = list(table.primary_key.columns)
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            old = table.c[column] <= read_database_time(connection) - age
            if connection.execute(select(*keys).where(old).limit(1)).first() is None:
                return
        with self._transaction() as transaction:
            connection = transaction.connection
            self._database.prefer_index_scans(connection)
            old = table.c[column] <= read_database_time(connection) - age
            free = select(*keys).where(old).order_by(table.c[column]).limit(limit).with_for_update(skip_locked=True)
            rows = [tuple(row) for row in connection.execute(free)]
            if rows:
                connection.execute(delete(table).where(tuple_(*keys).in_(rows), old))

    def _find_due_messages(self, column: Any, condition: Any, limit: int, *, among_all: bool) -> Sequence[Any]:
        """Find messages whose timestamp in `column` has passed.

        Unless `among_all` is set, this excludes agent messages, whose expiry also needs events and a dead letter.
        """
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            # Avoid a join, which the planner might drive from the mailboxes table.
            session = select(mailboxes.c.session_id).where(mailboxes.c.id == messages.c.mailbox_id).scalar_subquery()
            statement = (
                select(messages.c.id, messages.c.mailbox_id, messages.c.seq, session.label("session_id"))
                .where(column <= read_database_time(connection), condition)
                .order_by(column)
                .limit(limit)
            )
            if not among_all:
                statement = statement.where(session.is_(None))
            return connection.execute(statement).all()


def _assign_sequence_numbers(transaction: Transaction, box: Mailbox, rows: Sequence[Any]) -> list[SendReceipt]:
    """Assign sequence numbers in due order and route any agent messages."""
    connection = transaction.connection
    seq, sent, keyed = box.last_seq, [], []
    for row in rows:
        seq += 1
        connection.execute(update(messages).where(messages.c.id == row.id).values(seq=seq))
        if box.session_id is None:
            if row.key is not None:
                keyed.append((row.sent_at, row.id, row.key, seq))
            continue
        queued = activate_delayed_message(transaction, box.session_id, row.id, seq=seq)
        sent.append(
            SendReceipt(
                message_id=MessageId(row.id),
                mailbox_id=box.id,
                seq=seq,
                session_id=box.session_id,
                event_number=queued.event_number,
                wake=queued.wake,
                notify_worker=queued.notify_worker,
            )
        )
    connection.execute(update(mailboxes).where(mailboxes.c.id == box.id).values(last_seq=seq))
    delete_superseded_messages(transaction.hot, box.id, {key: seq for _, _, key, seq in sorted(keyed)})
    return sent
