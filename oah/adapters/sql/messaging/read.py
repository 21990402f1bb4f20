"""Read and delete mailbox messages.

Reads scan the index of live messages from the highest priority down, so their cost is proportional to the result. The
byte limit is applied before payloads are fetched.
"""

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple

from sqlalchemy import ColumnElement, Connection, Select, func, literal, literal_column, select, union_all

from oah.adapters.sql.db.pagination import MAX_PAGE_SIZE
from oah.adapters.sql.db.transaction import Repository
from oah.adapters.sql.messaging.agent_enqueue import withdraw_for_agent
from oah.adapters.sql.messaging.rows import (
    IS_LIVE,
    MAILBOX_UNEXPIRED,
    MESSAGE_COLUMNS,
    MESSAGE_SUMMARY_COLUMNS,
    MESSAGE_UNEXPIRED,
    delete_message_rows,
    load_messages,
    lock_mailbox,
    lock_standalone_mailbox,
    mailbox_gone_error,
    message_from_row,
)
from oah.adapters.sql.schema.messaging import group_leases, mailboxes, messages
from oah.core.model.ids import MailboxId, SessionId
from oah.core.model.messaging.message import Message, Priority
from oah.errors import InvalidRequest, NotFound
from oah.ports.store.messaging.mailboxes import MAX_READ_BYTES, Watermarks
from oah.ports.store.types import Page


class MessageCandidate(NamedTuple):
    """A readable message, with its payload size and the number of times it was delivered to the group."""

    priority: int
    seq: int
    id: str
    size: int
    attempts: int = 0


class MessageReadRepository(Repository):
    """Repository for reading and deleting mailbox messages.

    Implements `MessageReadStore`, which documents the methods.
    """

    def read_messages(
        self,
        mailbox_id: MailboxId,
        watermarks: Watermarks,
        *,
        limit: int,
        priorities: Sequence[Priority] = tuple(Priority),
        max_bytes: int = MAX_READ_BYTES,
    ) -> list[Message]:
        # Selection and fetching are separate queries. If all selected messages are deleted or expire in between, the
        # read is retried, because an empty result would put the reader to sleep.
        if limit < 1:
            raise InvalidRequest("limit must be at least 1")
        while True:
            candidates, found = self._read_batch(mailbox_id, watermarks, limit, priorities, max_bytes)
            if found or not candidates:
                return found

    def _read_batch(
        self, mailbox_id: MailboxId, watermarks: Watermarks, limit: int, priorities: Sequence[Priority], max_bytes: int
    ) -> tuple[list[MessageCandidate], list[Message]]:
        after = {priority: watermarks.watermarks.get(priority, 0) for priority in priorities}
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            mailbox_probe: Select[*tuple[Any, ...]] = select(
                literal_column("-1"), literal_column("0"), mailboxes.c.id, literal_column("0")
            )
            arms = [
                mailbox_probe.where(mailboxes.c.id == mailbox_id, MAILBOX_UNEXPIRED),
                *select_new_messages(mailbox_id, after, limit),
            ]
            rows = [MessageCandidate(*row) for row in connection.execute(union_all(*arms))]
            if not any(row.priority < 0 for row in rows):
                raise mailbox_gone_error(mailbox_id)
            candidates = take_within_limits(
                (row for row in rows if row.priority >= 0), limit=limit, max_bytes=max_bytes
            )
            found = load_messages(connection, [candidate.id for candidate in candidates])
        return candidates, [found[candidate.id] for candidate in candidates if candidate.id in found]

    def list_messages(
        self,
        mailbox_id: MailboxId,
        *,
        cursor: str | None = None,
        limit: int = 100,
        key: str | None = None,
        tag: str | None = None,
        since: datetime | None = None,
    ) -> Page[Message]:
        if limit < 1:
            raise InvalidRequest("limit must be at least 1")
        limit = min(limit, MAX_PAGE_SIZE)
        highest, after_seq = _parse_cursor(cursor)
        items: list[Message] = []
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            _require_mailbox(connection, mailbox_id)
            conditions = list(_build_filters(connection, key, tag, since))
            for priority in sorted(Priority, reverse=True):
                if priority > highest or len(items) > limit:
                    continue
                statement = _filter_live(
                    select(*MESSAGE_SUMMARY_COLUMNS), mailbox_id, priority, after_seq if priority == highest else 0
                )
                rows = connection.execute(statement.where(*conditions).limit(limit + 1 - len(items)))
                items += [message_from_row(row) for row in rows]
        last = items[:limit][-1] if len(items) > limit else None
        return Page(tuple(items[:limit]), None if last is None else f"{last.priority.value}.{last.seq}")

    def peek_message(self, mailbox_id: MailboxId, seq: int) -> Message:
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            _require_mailbox(connection, mailbox_id)
            row = _find_live_message(connection, select(*MESSAGE_COLUMNS).where(MESSAGE_UNEXPIRED), mailbox_id, seq)
        if row is None:
            raise NotFound(f"message {seq} not found in this mailbox", code="message_not_found")
        return message_from_row(row)

    def delete_message(self, mailbox_id: MailboxId, seq: int) -> bool:
        with self._database.read() as connection:
            statement = select(mailboxes.c.session_id).where(mailboxes.c.id == mailbox_id)
            session = connection.execute(statement).scalar()
        with self._transaction([] if session is None else [SessionId(session)]) as transaction:
            connection = transaction.connection
            self._database.prefer_index_scans(connection)
            try:
                mailbox, at = lock_mailbox(connection, mailbox_id)
            except NotFound:
                return False
            row = _find_live_message(connection, select(messages.c.id, messages.c.expires_at), mailbox_id, seq)
            if row is None or (row.expires_at is not None and row.expires_at <= at):
                return False
            if mailbox.session_id is not None:
                return withdraw_for_agent(transaction, mailbox.session_id, row.id)
            return delete_message_rows(transaction.hot, mailbox_id, [row.id]) > 0

    def purge_messages(self, mailbox_id: MailboxId, *, sent_until: datetime | None = None) -> int:
        # Expired messages are deleted too, but not counted.
        with self._transaction() as transaction:
            connection = transaction.connection
            self._database.prefer_index_scans(connection)
            lock_standalone_mailbox(connection, mailbox_id)
            in_mailbox = messages.c.mailbox_id == mailbox_id
            chosen = in_mailbox if sent_until is None else in_mailbox & (messages.c.sent_at <= sent_until)
            count = connection.execute(select(func.count()).where(chosen, MESSAGE_UNEXPIRED)).scalar_one()
            connection.execute(messages.delete().where(chosen))
            is_left = group_leases.c.seq.in_(select(messages.c.seq).where(in_mailbox, messages.c.seq.is_not(None)))
            connection.execute(group_leases.delete().where(group_leases.c.mailbox_id == mailbox_id, ~is_left))
            left = select(func.count()).where(in_mailbox, messages.c.settled_at.is_(None)).scalar_subquery()
            connection.execute(mailboxes.update().where(mailboxes.c.id == mailbox_id).values(messages=left))
        return int(count)


def select_new_messages(mailbox_id: str, after: Mapping[Priority, int], limit: int) -> list[Select[Any]]:
    """Build one query per priority for the first messages after its sequence number."""
    columns = (messages.c.seq, messages.c.id, func.length(messages.c.payload).label("size"))
    arms = []
    for priority, seq in after.items():
        chosen: Select[*tuple[Any, ...]] = select(literal_column(str(priority.value)).label("priority"), *columns)
        arm = _filter_live(chosen, mailbox_id, priority, seq).where(MESSAGE_UNEXPIRED).limit(limit).subquery()
        arms.append(select(arm))
    return arms


def take_within_limits(candidates: Iterable[MessageCandidate], *, limit: int, max_bytes: int) -> list[MessageCandidate]:
    """Take candidates in delivery order up to the count and byte limits. The first is taken regardless of its size."""
    chosen: list[MessageCandidate] = []
    total_bytes = 0
    for candidate in sorted(candidates, key=lambda each: (-each.priority, each.seq)):
        total_bytes += candidate.size
        if len(chosen) == limit or (chosen and total_bytes > max_bytes):
            break
        chosen.append(candidate)
    return chosen


def _filter_live(statement: Select[Any], mailbox_id: str, priority: Priority, after: int) -> Select[Any]:
    return statement.where(
        messages.c.mailbox_id == mailbox_id, messages.c.priority == priority.value, messages.c.seq > after, IS_LIVE
    ).order_by(messages.c.seq)


def _find_live_message(connection: Connection, query: Select[Any], mailbox_id: MailboxId, seq: int) -> Any:
    """Run `query` for one message, and return its row unless it is missing or settled.

    With `IS_LIVE` in the WHERE clause, PostgreSQL may choose the index of live messages when it has no statistics.
    That index is ordered by priority, so versions before 18 would read the whole mailbox.
    """
    query = query.add_columns(messages.c.settled_at.is_(None).label("is_live"))
    rows = connection.execute(query.where(messages.c.mailbox_id == mailbox_id, messages.c.seq == seq)).all()
    return next((row for row in rows if row.is_live), None)


def _require_mailbox(connection: Connection, mailbox_id: str) -> None:
    if (
        connection.execute(select(mailboxes.c.id).where(mailboxes.c.id == mailbox_id, MAILBOX_UNEXPIRED)).first()
        is None
    ):
        raise mailbox_gone_error(mailbox_id)


def _build_filters(
    connection: Connection, key: str | None, tag: str | None, since: datetime | None
) -> Iterable[ColumnElement[bool]]:
    yield MESSAGE_UNEXPIRED
    for text in (key, tag):
        if text is not None and "\0" in text:
            yield literal(value=False)
            return
    if key is not None:
        yield messages.c.key == key
    if since is not None:
        yield messages.c.sent_at > since
    if tag is not None:
        yield has_tag(connection, tag)


def has_tag(connection: Connection, tag: str) -> ColumnElement[bool]:
    """Build a condition that matches messages with the tag."""
    if connection.dialect.name == "postgresql":
        return messages.c.tags.op("@>", is_comparison=True)(func.jsonb_build_array(literal(tag)))
    each = func.json_each(messages.c.tags).table_valued("value")
    return select(each.c.value).where(each.c.value == tag).exists()


def _parse_cursor(cursor: str | None) -> tuple[int, int]:
    """Parse a cursor into the priority and sequence number after which the page starts."""
    if cursor is None:
        return max(Priority), 0
    priority, _, seq = cursor.partition(".")
    if not (priority.isascii() and priority.isdigit() and seq.isascii() and seq.isdigit() and len(cursor) < 21):
        raise InvalidRequest("invalid pagination cursor", hint="use next_cursor from the previous page")
    return int(priority), int(seq)
