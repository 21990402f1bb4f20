"""Row conversion, expiry conditions and locking shared by the mailbox repositories.

Lock a mailbox's row before changing the mailbox, its messages or its leases. The lock order is sessions, then mailboxes
by ID, then the workspace's mailbox counter (see `quota.py`).
"""

from collections.abc import Collection, Sequence
from datetime import datetime
from typing import Any

from sqlalchemy import ColumnElement, Connection, bindparam, delete, func, or_, select, text, update

from oah.adapters.sql.columns import in_values, is_among, now
from oah.adapters.sql.db.constant import Statement
from oah.adapters.sql.db.decoding import decode_or
from oah.adapters.sql.db.rows import decode_json, duration_from_ms, to_datetime, to_optional_datetime
from oah.adapters.sql.db.statements import Statements
from oah.adapters.sql.db.transaction import pick_columns
from oah.adapters.sql.schema.messaging import LIVE, group_leases, mailboxes, messages
from oah.core.model.ids import MailboxId, MessageId, SessionId, WorkspaceId
from oah.core.model.messaging.mailbox import Mailbox
from oah.core.model.messaging.message import Message, Priority
from oah.errors import Conflict, NotFound

_SELECT_NOW = select(now())
MAILBOX_COLUMNS: tuple[ColumnElement[Any], ...] = tuple(
    pick_columns(
        mailboxes,
        (
            "id", "workspace_id", "address", "public", "description", "session_id", "ttl_ms", "max_messages",
            "auto_ack", "last_seq", "messages", "turn", "created_at", "expires_at",
        ),
    )
)  # fmt: skip
MESSAGE_SUMMARY_COLUMNS: tuple[ColumnElement[Any], ...] = (
    *pick_columns(messages, ("id", "mailbox_id", "seq", "priority", "sender", "key", "tags", "sent_at", "expires_at")),
    func.length(messages.c.payload).label("size"),
)
MESSAGE_COLUMNS: tuple[ColumnElement[Any], ...] = (*MESSAGE_SUMMARY_COLUMNS, messages.c.payload, messages.c.headers)
TOMBSTONE_SEPARATOR = "#"
"""Separator in the address of a deleted or replaced mailbox.

No valid address contains it, so the rename frees the address before the rows are swept.
"""
IS_LIVE = text(LIVE)
MAILBOX_UNEXPIRED = or_(mailboxes.c.expires_at.is_(None), mailboxes.c.expires_at > now())
MESSAGE_UNEXPIRED = or_(messages.c.expires_at.is_(None), messages.c.expires_at > now())
LEASES_OF_MESSAGES = (group_leases.c.mailbox_id == bindparam("box"), is_among(group_leases.c.seq, "seqs"))

# The concatenation stops a planner without statistics from scanning the whole mailbox by its index.
_DELETE_MESSAGES = Statement(
    delete(messages)
    .where(is_among(messages.c.id, "ids"), messages.c.mailbox_id.concat("") == bindparam("box"))
    .returning(messages.c.seq)
)
_DELETE_LEASES = Statement(delete(group_leases).where(*LEASES_OF_MESSAGES))
_UNCOUNT_MESSAGES = Statement(
    update(mailboxes).filter_by(id=bindparam("box")).values(messages=mailboxes.c.messages - bindparam("count"))
)
# Before version 17, PostgreSQL would read all of a mailbox's keys for a list of keys.
_SELECT_BY_KEY = Statement(
    select(messages.c.id, messages.c.seq, messages.c.key, messages.c.sent_at).where(
        messages.c.mailbox_id == bindparam("box"), messages.c.key == bindparam("name")
    )
)


def mailbox_from_row(row: Any) -> Mailbox:
    """Build a mailbox from a `MAILBOX_COLUMNS` row."""
    return Mailbox(
        id=MailboxId(row.id),
        workspace_id=WorkspaceId(row.workspace_id),
        address=row.address,
        public=bool(row.public),
        description=row.description,
        session_id=None if row.session_id is None else SessionId(row.session_id),
        ttl=decode_or(duration_from_ms, row.ttl_ms, None),
        auto_ack=bool(row.auto_ack),
        max_messages=row.max_messages,
        last_seq=row.last_seq,
        messages=row.messages,
        turn=row.turn,
        created_at=to_datetime(row.created_at),
        expires_at=to_optional_datetime(row.expires_at),
    )


def message_from_row(row: Any) -> Message:
    """Build a message from a `MESSAGE_SUMMARY_COLUMNS` or `MESSAGE_COLUMNS` row."""
    return Message(
        id=MessageId(row.id),
        mailbox_id=MailboxId(row.mailbox_id),
        seq=row.seq or 0,
        priority=decode_or(Priority, row.priority, Priority.NORMAL),
        sender=row.sender,
        key=row.key,
        tags=decode_or(lambda tags: tuple(map(str, decode_json(tags) or ())), row.tags, ()),
        sent_at=to_datetime(row.sent_at),
        expires_at=row.expires_at,
        size=row.size,
        payload=bytes(getattr(row, "payload", b"")),
        headers=bytes(getattr(row, "headers", b"")),
    )


def decode_sender(value: Any) -> dict[str, Any]:
    """Decode the `sender` column of an agent's message. An invalid one counts as an unknown sender."""
    return decode_or(lambda sender: {**(decode_json(sender) or {})}, value, {})


def read_database_time(connection: Connection) -> datetime:
    """Read the database time as a value, which can bound an index scan and be shared by several writes."""
    value: datetime = connection.execute(_SELECT_NOW).scalar_one()
    return value


def mailbox_not_found_error(address: str) -> NotFound:
    """Build the error for an unknown mailbox address."""
    return NotFound(f"mailbox {address} not found", code="mailbox_not_found")


def mailbox_expired_error(address: str) -> NotFound:
    """Build the error for a mailbox that has expired."""
    return NotFound(f"mailbox {address} has expired", code="mailbox_expired")


def mailbox_gone_error(mailbox_id: str) -> NotFound:
    """Build the error for a mailbox ID that is expired, deleted or unknown."""
    return NotFound(f"mailbox {mailbox_id} no longer exists", code="mailbox_gone")


def lock_mailboxes(connection: Connection, ids: Collection[str]) -> dict[str, Mailbox]:
    """Lock mailboxes in ID order and return those that exist, including expired ones."""
    if not ids:
        return {}
    rows = connection.execute(
        select(*MAILBOX_COLUMNS)
        .where(in_values(connection, mailboxes.c.id, ids))
        .order_by(mailboxes.c.id)
        .with_for_update(key_share=True)
    )
    return {row.id: mailbox_from_row(row) for row in rows}


def lock_mailbox(connection: Connection, mailbox_id: str) -> tuple[Mailbox, datetime]:
    """Lock an unexpired mailbox and return it with the database time.

    Raises `NotFound` with code `mailbox_gone` otherwise.
    """
    mailbox = lock_mailboxes(connection, [mailbox_id]).get(mailbox_id)
    at = read_database_time(connection)
    if mailbox is None or not is_unexpired(mailbox, at):
        raise mailbox_gone_error(mailbox_id)
    return mailbox, at


def lock_standalone_mailbox(connection: Connection, mailbox_id: str) -> tuple[Mailbox, datetime]:
    """Lock a mailbox as `lock_mailbox` does, but raise `Conflict` (`session_mailbox`) if it belongs to a session."""
    mailbox, at = lock_mailbox(connection, mailbox_id)
    if mailbox.session_id is not None:
        raise Conflict(
            f"{mailbox.address} is a session mailbox: only its agent can consume the messages",
            code="session_mailbox",
            hint=f"see /v1/sessions/{mailbox.session_id}/messages",
        )
    return mailbox, at


def is_unexpired(mailbox: Mailbox, at: datetime) -> bool:
    """Return whether the mailbox is unexpired at the given time."""
    return mailbox.expires_at is None or mailbox.expires_at > at


def load_messages(connection: Connection, ids: Sequence[str]) -> dict[str, Message]:
    """Load the unexpired messages with the given IDs, including their payloads."""
    if not ids:
        return {}
    rows = connection.execute(
        select(*MESSAGE_COLUMNS).where(in_values(connection, messages.c.id, ids), MESSAGE_UNEXPIRED)
    )
    return {row.id: message_from_row(row) for row in rows}


def delete_message_rows(sql: Statements, mailbox_id: str, ids: Collection[str]) -> int:
    """Delete messages and their leases from a locked mailbox, and return the number of messages deleted."""
    deleted = sql.execute(_DELETE_MESSAGES, box=mailbox_id, ids=sorted(ids))() if ids else []
    forget_messages(sql, mailbox_id, [row.seq for row in deleted])
    return len(deleted)


def forget_messages(sql: Statements, mailbox_id: str, numbers: Sequence[int | None]) -> None:
    """Remove deleted messages from a locked mailbox's leases and count. A delayed message has no number."""
    if numbers:
        sql.execute(_DELETE_LEASES, box=mailbox_id, seqs=[each for each in numbers if each is not None])
        sql.execute(_UNCOUNT_MESSAGES, box=mailbox_id, count=len(numbers))


def mark_mailboxes_changed(connection: Connection, ids: Collection[str]) -> None:
    """Increment the change counter of locked mailboxes to signal that messages are available again."""
    if ids:
        connection.execute(
            update(mailboxes).where(in_values(connection, mailboxes.c.id, ids)).values(turn=mailboxes.c.turn + 1)
        )


def delete_superseded_messages(sql: Statements, mailbox_id: str, newest: dict[str, int]) -> None:
    """Delete messages superseded by a newer one with the same key.

    `newest` maps each key to the sequence number to keep. A delayed message stays too if it was sent after that one.
    """
    if not newest:
        return
    keyed = sql.execute_many(_SELECT_BY_KEY, [{"box": mailbox_id, "name": key} for key in newest])()
    kept = {row.key: (row.sent_at, row.id) for row in keyed if row.seq == newest[row.key]}
    visible = [row.id for row in keyed if row.seq not in (None, newest[row.key])]
    delayed = [row.id for row in keyed if row.seq is None and (row.sent_at, row.id) < kept[row.key]]
    delete_message_rows(sql, mailbox_id, visible + delayed)
