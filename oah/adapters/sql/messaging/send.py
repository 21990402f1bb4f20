"""Send a batch of messages in one transaction, accepting or rejecting each separately.

Sessions are locked first, then mailboxes, each in ID order. The senders' sessions are included so that they can receive
failure events. Sequence numbers are assigned under the mailbox's lock, so they have no gaps and follow commit order.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import Connection, insert, select, text, update

from oah.adapters.sql.columns import in_values, value_rows
from oah.adapters.sql.db.rows import session_from_row
from oah.adapters.sql.db.text import is_storable
from oah.adapters.sql.db.transaction import Repository, Transaction
from oah.adapters.sql.messaging.agent_enqueue import queue_for_agent
from oah.adapters.sql.messaging.agent_transitions import create_session_mailbox
from oah.adapters.sql.messaging.rows import (
    TOMBSTONE_SEPARATOR,
    delete_message_rows,
    delete_superseded_messages,
    is_unexpired,
    lock_mailboxes,
    mailbox_expired_error,
    mailbox_not_found_error,
    read_database_time,
)
from oah.adapters.sql.schema.messaging import HAS_EXPIRY, mailboxes, message_keys, messages
from oah.core.model.ids import MailboxId, MessageId, SessionId
from oah.core.model.messaging.mailbox import SESSION_PREFIX, Mailbox
from oah.errors import InvalidRequest, LimitReached, RequestError
from oah.ports.store.messaging.mailboxes import NewMessage, SendReceipt
from oah.ports.store.types import SubmitLimits

MailboxKey = tuple[str, str]
"""A mailbox's workspace ID and address."""


@dataclass(slots=True)
class _LockedMailbox:
    """State of a locked mailbox, including this transaction's changes."""

    mailbox: Mailbox
    last_seq: int
    count: int
    known: dict[str, SendReceipt] = field(default_factory=dict)
    """Earlier send results by deduplication key."""
    newest: dict[str, int] = field(default_factory=dict)
    """Newest sequence number for each replacement key."""


@dataclass(slots=True)
class _PendingWrites:
    """Rows to insert together at the end of the batch."""

    at: datetime
    rows: list[dict[str, Any]] = field(default_factory=list)
    keys: list[dict[str, Any]] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class _AgentLimits:
    """The limits on messages for agents."""

    session_messages: int
    admission: SubmitLimits


class MessageSendRepository(Repository):
    """Repository for sending messages. Implements `MessageSendStore`, which documents the methods."""

    def send_messages(
        self, messages_: Sequence[NewMessage], *, session_messages: int = 256, limits: SubmitLimits | None = None
    ) -> list[SendReceipt | RequestError]:
        if not messages_:
            return []
        with self._transaction(_collect_session_ids(messages_)) as transaction:
            connection = transaction.connection
            self._database.prefer_index_scans(connection)
            valid = [each for each in messages_ if _find_text_error(each) is None]
            boxes, refused = _lock_target_mailboxes(transaction, valid, session_messages)
            writes = _PendingWrites(read_database_time(connection))
            _load_dedup_keys(connection, valid, boxes, writes.at)
            agent_limits = _AgentLimits(session_messages, limits or SubmitLimits())
            results = [
                _find_text_error(each) or _send(transaction, each, boxes, refused, writes, agent_limits)
                for each in messages_
            ]
            _flush_writes(transaction, boxes, writes)
        return results


def _collect_session_ids(messages_: Sequence[NewMessage]) -> set[SessionId]:
    found: set[SessionId] = set()
    for each in messages_:
        if each.address.startswith(SESSION_PREFIX) and is_storable(each.address):
            found.add(SessionId(each.address))
            if each.for_agent is not None and each.for_agent.sender.session_id is not None:
                found.add(each.for_agent.sender.session_id)
    return found


def _find_text_error(message: NewMessage) -> RequestError | None:
    texts = (message.address, message.sender, message.dedup_key, message.key, *message.tags)
    if all(text is None or is_storable(text) for text in texts):
        return None
    return InvalidRequest("a text field of the message contains a NUL or a lone surrogate")


def _mailbox_key(message: NewMessage) -> MailboxKey:
    return message.workspace_id, message.address


def _lock_target_mailboxes(
    transaction: Transaction, messages_: Sequence[NewMessage], session_messages: int
) -> tuple[dict[MailboxKey, _LockedMailbox], dict[MailboxKey, RequestError]]:
    """Lock the target mailboxes and return them, along with errors for unavailable ones."""
    names = {_mailbox_key(each) for each in messages_}
    refused: dict[MailboxKey, RequestError] = {}
    for name in sorted(names):
        if name[1].startswith(SESSION_PREFIX) and not _ensure_session_mailbox(transaction, name, session_messages):
            refused[name] = mailbox_not_found_error(name[1])
    names -= refused.keys()
    if not names:
        return {}, refused
    connection = transaction.connection
    ids: list[str] = []
    for workspace_id in sorted({name[0] for name in names}):
        addresses = {name[1] for name in names if name[0] == workspace_id}
        ids += _find_mailbox_ids(connection, workspace_id, addresses)
    found = lock_mailboxes(connection, ids).values()
    boxes: dict[MailboxKey, _LockedMailbox] = {}
    at = read_database_time(connection)
    for mailbox in found:
        name = (mailbox.workspace_id, mailbox.address.partition(TOMBSTONE_SEPARATOR)[0])
        if is_unexpired(mailbox, at):
            boxes[name] = _LockedMailbox(mailbox, mailbox.last_seq, mailbox.messages)
        else:
            refused[name] = mailbox_expired_error(name[1])
    return boxes, refused


def _find_mailbox_ids(connection: Connection, workspace_id: str, addresses: set[str]) -> list[str]:
    """Return the IDs of a workspace's mailboxes with these addresses.

    Each address has its own subquery. For an IN list, PostgreSQL 13 and 14 may read all mailboxes of the workspace.
    """
    wanted = value_rows(connection, mailboxes.c.address, addresses)
    lookup = select(mailboxes.c.id).where(
        mailboxes.c.workspace_id == workspace_id, mailboxes.c.address == wanted.c.value
    )
    return list(filter(None, connection.execute(select(lookup.scalar_subquery()).select_from(wanted)).scalars()))


def _ensure_session_mailbox(transaction: Transaction, name: MailboxKey, session_messages: int) -> bool:
    """Create a locked session's mailbox if needed, or return False if the workspace has no such session."""
    workspace_id, address = name
    row = transaction.sessions.get(address)
    if row is None or session_from_row(row).workspace_id != workspace_id:
        return False
    create_session_mailbox(transaction, workspace_id, address, session_messages)
    return True


def _load_dedup_keys(
    connection: Connection, messages_: Sequence[NewMessage], boxes: dict[MailboxKey, _LockedMailbox], at: datetime
) -> None:
    """Load earlier results for deduplication keys that are still within their window."""
    keys_by_mailbox: dict[str, set[str]] = {}
    for each in messages_:
        if each.dedup_key is not None and _mailbox_key(each) in boxes:
            keys_by_mailbox.setdefault(boxes[_mailbox_key(each)].mailbox.id, set()).add(each.dedup_key)
    by_id = {box.mailbox.id: box for box in boxes.values()}
    for mailbox_id, keys in keys_by_mailbox.items():
        conditions = (message_keys.c.mailbox_id == mailbox_id, in_values(connection, message_keys.c.dedup_key, keys))
        for row in connection.execute(select(message_keys).where(*conditions, message_keys.c.until > at)):
            box = by_id[MailboxId(mailbox_id)]
            box.known[row.dedup_key] = _build_send_result(box, MessageId(row.message_id), row.seq, duplicate=True)


def _build_send_result(box: _LockedMailbox, message_id: MessageId, seq: int | None, **more: Any) -> SendReceipt:
    mailbox = box.mailbox
    return SendReceipt(message_id=message_id, mailbox_id=mailbox.id, seq=seq, session_id=mailbox.session_id, **more)


def _send(
    transaction: Transaction,
    message: NewMessage,
    boxes: dict[MailboxKey, _LockedMailbox],
    refused: dict[MailboxKey, RequestError],
    writes: _PendingWrites,
    limits: _AgentLimits,
) -> SendReceipt | RequestError:
    box = boxes.get(_mailbox_key(message))
    if box is None:
        return refused.get(_mailbox_key(message)) or mailbox_not_found_error(message.address)
    if message.dedup_key is not None and message.dedup_key in box.known:
        return box.known[message.dedup_key]
    try:
        if box.mailbox.session_id is not None:
            sent = _send_to_agent(transaction, message, box, writes.at, limits)
        else:
            _require_capacity(transaction.connection, box, writes.at)
            writes.rows.append(_build_message_row(message, box, writes.at))
            too_late = message.delay is not None and not is_unexpired(box.mailbox, writes.at + message.delay)
            sent = _build_send_result(box, message.id, _allocate_seq(box, message), due_after_expiry=too_late)
            box.count += 1
    except RequestError as error:
        return error
    if message.dedup_key is not None:
        box.known[message.dedup_key] = replace(sent, duplicate=True, wake=None, event_number=0, notify_worker=None)
        until = writes.at + message.dedup_window
        key = {"mailbox_id": box.mailbox.id, "dedup_key": message.dedup_key, "message_id": message.id}
        writes.keys.append({**key, "seq": sent.seq, "until": until})
    return sent


def _send_to_agent(
    transaction: Transaction, message: NewMessage, box: _LockedMailbox, at: datetime, limits: _AgentLimits
) -> SendReceipt:
    """Insert a message and queue it for the agent, in a savepoint that is rolled back on error."""
    mailbox = replace(box.mailbox, max_messages=limits.session_messages)
    savepoint = transaction.savepoint()
    before = box.last_seq
    try:
        transaction.connection.execute(insert(messages).values(**_build_message_row(message, box, at)))
        seq = _allocate_seq(box, message)
        queued = queue_for_agent(transaction, mailbox, message, message.for_agent, seq=seq, limits=limits.admission)
    except BaseException:
        savepoint.rollback()
        box.last_seq = before
        raise
    savepoint.commit()
    return _build_send_result(
        box, message.id, seq, event_number=queued.event_number, wake=queued.wake, notify_worker=queued.notify_worker
    )


def _allocate_seq(box: _LockedMailbox, message: NewMessage) -> int | None:
    """Allocate the sequence number that `_build_message_row` used, or return None for a delayed message."""
    if message.delay:
        return None
    box.last_seq += 1
    if message.key is not None and box.mailbox.session_id is None:
        box.newest[message.key] = box.last_seq
    return box.last_seq


def _build_message_row(message: NewMessage, box: _LockedMailbox, at: datetime) -> dict[str, Any]:
    delay = message.delay or timedelta(0)
    return {
        "id": message.id,
        "mailbox_id": box.mailbox.id,
        "seq": None if delay else box.last_seq + 1,
        "priority": message.priority.value,
        "payload": message.payload,
        "headers": message.headers,
        "sender": message.sender,
        "key": message.key,
        "tags": list(message.tags),
        "sent_at": at,
        "due_at": at + delay if delay and not message.starts_run else None,
        "expires_at": None if message.ttl is None else at + message.ttl,
    }


def _require_capacity(connection: Connection, box: _LockedMailbox, at: datetime) -> None:
    """Raise `LimitReached` if the mailbox is still full after deleting its expired messages."""
    mailbox = box.mailbox
    if box.count < mailbox.max_messages:
        return
    expired_query = select(messages.c.id, messages.c.seq).where(
        messages.c.mailbox_id == mailbox.id, messages.c.expires_at <= at, text(HAS_EXPIRY)
    )
    rows = connection.execute(expired_query).all()
    box.count -= delete_message_rows(connection, mailbox.id, [row.id for row in rows], [row.seq for row in rows])
    if box.count >= mailbox.max_messages:
        raise LimitReached(
            f"mailbox {mailbox.address} has reached its limit of {mailbox.max_messages} messages",
            code="mailbox_full",
            hint="wait until some are deleted or have expired",
        )


def _flush_writes(transaction: Transaction, boxes: dict[MailboxKey, _LockedMailbox], writes: _PendingWrites) -> None:
    connection = transaction.connection
    if writes.rows:
        connection.execute(insert(messages), writes.rows)
    by_id = {box.mailbox.id: box for box in boxes.values()}
    added: dict[str, int] = {}
    for row in writes.rows:
        added[row["mailbox_id"]] = added.get(row["mailbox_id"], 0) + 1
    for name, box in sorted(by_id.items()):
        if box.last_seq != box.mailbox.last_seq or name in added:
            connection.execute(
                update(mailboxes)
                .where(mailboxes.c.id == name)
                .values(last_seq=box.last_seq, messages=mailboxes.c.messages + added.get(name, 0))
            )
        delete_superseded_messages(connection, name, box.newest)
    for key in sorted(writes.keys, key=lambda each: (each["mailbox_id"], each["dedup_key"])):
        statement = transaction.upsert(message_keys).values(**key)
        connection.execute(
            statement.on_conflict_do_update(
                index_elements=["mailbox_id", "dedup_key"],
                set_={name: statement.excluded[name] for name in ("message_id", "seq", "until")},
            )
        )
