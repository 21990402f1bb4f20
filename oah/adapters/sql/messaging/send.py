"""Send a batch of messages in one transaction, accepting or rejecting each separately.

Sessions are locked first, then mailboxes, each in ID order. The senders' sessions are included so that they can receive
failure events. Sequence numbers are assigned under the mailbox's lock, so they have no gaps and follow commit order.

A batch without messages to agents needs only constant statements. For one mailbox, it takes two round trips.
"""

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from functools import partial
from typing import Any

from sqlalchemy import Insert, bindparam, insert, select, text, update

from oah.adapters.sql.columns import is_among
from oah.adapters.sql.db.constant import Rows, Statement, build_upsert
from oah.adapters.sql.db.rows import session_from_row, to_datetime
from oah.adapters.sql.db.statements import Statements
from oah.adapters.sql.db.text import is_storable
from oah.adapters.sql.db.transaction import HotTransaction, Repository, Transaction
from oah.adapters.sql.messaging.agent_enqueue import queue_for_agent
from oah.adapters.sql.messaging.agent_transitions import create_session_mailbox
from oah.adapters.sql.messaging.rows import (
    MAILBOX_COLUMNS,
    TOMBSTONE_SEPARATOR,
    delete_message_rows,
    delete_superseded_messages,
    is_unexpired,
    mailbox_expired_error,
    mailbox_from_row,
    mailbox_not_found_error,
)
from oah.adapters.sql.schema.messaging import HAS_EXPIRY, mailboxes, message_keys, messages
from oah.core.model.ids import MessageId, SessionId
from oah.core.model.messaging.mailbox import SESSION_PREFIX, Mailbox
from oah.errors import InvalidRequest, LimitReached, RequestError
from oah.ports.store.messaging.mailboxes import NewMessage, SendReceipt
from oah.ports.store.types import SubmitLimits

type MailboxKey = tuple[str, str]
"""A mailbox's workspace ID and address."""


def _build_key_upsert(dialect: str) -> Insert:
    statement = build_upsert(dialect, message_keys)
    changed = {name: statement.excluded[name] for name in ("message_id", "seq", "until")}
    return statement.on_conflict_do_update(index_elements=["mailbox_id", "dedup_key"], set_=changed)


_NAMED = mailboxes.alias("named")
_ID_OF_ADDRESS = select(_NAMED.c.id).filter_by(workspace_id=bindparam("workspace"), address=bindparam("name"))
_LOCKED = select(*MAILBOX_COLUMNS).with_for_update(key_share=True)
_FIND_ID = Statement(_ID_OF_ADDRESS)
_LOCK_BY_ADDRESS = Statement(_LOCKED.where(mailboxes.c.id == _ID_OF_ADDRESS.scalar_subquery()))
_LOCK_BY_IDS = Statement(_LOCKED.where(is_among(mailboxes.c.id, "ids")).order_by(mailboxes.c.id))
_SELECT_KEYS = Statement(
    select(message_keys).filter_by(mailbox_id=bindparam("box")).where(is_among(message_keys.c.dedup_key, "keys"))
)
_SELECT_EXPIRED = Statement(
    select(messages.c.id).where(
        messages.c.mailbox_id == bindparam("box"), messages.c.expires_at <= bindparam("at"), text(HAS_EXPIRY)
    )
)
_INSERT_MESSAGE = Statement(insert(messages).inline())
_UPSERT_KEY = Statement(_build_key_upsert)
_COUNT_MESSAGES = Statement(
    update(mailboxes).filter_by(id=bindparam("box")).values(messages=mailboxes.c.messages + bindparam("count"))
)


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


type _SendToAgent = Callable[[NewMessage, _LockedMailbox, datetime], SendReceipt]


class MessageSendRepository(Repository):
    """Repository for sending messages. Implements `MessageSendStore`, which documents the methods."""

    def send_messages(
        self, messages_: Sequence[NewMessage], *, session_messages: int = 256, limits: SubmitLimits | None = None
    ) -> list[SendReceipt | RequestError]:
        valid = [each for each in messages_ if _find_text_error(each) is None]
        results = iter(self._send_valid(valid, session_messages, limits or SubmitLimits()) if valid else ())
        return [_find_text_error(each) or next(results) for each in messages_]

    def _send_valid(
        self, messages_: Sequence[NewMessage], session_messages: int, limits: SubmitLimits
    ) -> list[SendReceipt | RequestError]:
        names = {_mailbox_key(each) for each in messages_}
        session_ids = _collect_session_ids(messages_)
        if not session_ids:
            with self._hot_transaction(()) as hot:
                return _send_batch(hot, messages_, names, to_agent=None)
        with self._transaction(session_ids) as transaction:
            self._database.prefer_index_scans(transaction.connection)
            for name in sorted(names):
                if name[1].startswith(SESSION_PREFIX) and not _ensure_session_mailbox(
                    transaction, name, session_messages
                ):
                    names.remove(name)
            to_agent = partial(_send_to_agent, transaction, session_messages=session_messages, limits=limits)
            return _send_batch(transaction, messages_, names, to_agent=to_agent)


def _send_batch(
    transaction: HotTransaction,
    messages_: Sequence[NewMessage],
    names: Collection[MailboxKey],
    *,
    to_agent: _SendToAgent | None,
) -> list[SendReceipt | RequestError]:
    """Lock the mailboxes in `names` and store their messages. Those for other addresses are not found."""
    sql = transaction.hot
    locked = _lock_mailboxes(sql, names)
    writes = _PendingWrites(transaction.read_time())
    boxes: dict[MailboxKey, _LockedMailbox] = {}
    refused: dict[MailboxKey, RequestError] = {}
    for mailbox in map(mailbox_from_row, locked()):
        name = (mailbox.workspace_id, mailbox.address.partition(TOMBSTONE_SEPARATOR)[0])
        if is_unexpired(mailbox, writes.at):
            boxes[name] = _LockedMailbox(mailbox, mailbox.last_seq, mailbox.messages)
        else:
            refused[name] = mailbox_expired_error(name[1])
    _load_dedup_keys(sql, messages_, boxes, writes.at)
    results = [_send(sql, each, boxes, refused, writes, to_agent) for each in messages_]
    _flush_writes(sql, boxes, writes)
    return results


def _collect_session_ids(messages_: Sequence[NewMessage]) -> set[SessionId]:
    found: set[SessionId] = set()
    for each in messages_:
        if each.address.startswith(SESSION_PREFIX):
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


def _lock_mailboxes(sql: Statements, names: Collection[MailboxKey]) -> Rows:
    """Lock the mailboxes at these addresses in ID order, including expired ones."""
    addresses = [{"workspace": workspace_id, "name": address} for workspace_id, address in names]
    if len(addresses) <= 1:
        return sql.execute_many(_LOCK_BY_ADDRESS, addresses)
    return sql.execute(_LOCK_BY_IDS, ids=[row.id for row in sql.execute_many(_FIND_ID, addresses)()])


def _ensure_session_mailbox(transaction: Transaction, name: MailboxKey, session_messages: int) -> bool:
    """Create a locked session's mailbox if needed, or return False if the workspace has no such session."""
    workspace_id, address = name
    row = transaction.sessions.get(address)
    if row is None or session_from_row(row).workspace_id != workspace_id:
        return False
    create_session_mailbox(transaction, workspace_id, address, session_messages)
    return True


def _load_dedup_keys(
    sql: Statements, messages_: Sequence[NewMessage], boxes: dict[MailboxKey, _LockedMailbox], at: datetime
) -> None:
    """Load earlier results for deduplication keys that are still within their window."""
    keys_by_mailbox: dict[str, set[str]] = {}
    for each in messages_:
        if each.dedup_key is not None and _mailbox_key(each) in boxes:
            keys_by_mailbox.setdefault(boxes[_mailbox_key(each)].mailbox.id, set()).add(each.dedup_key)
    by_id = {box.mailbox.id: box for box in boxes.values()}
    wanted = [{"box": mailbox_id, "keys": sorted(keys)} for mailbox_id, keys in keys_by_mailbox.items()]
    for row in sql.execute_many(_SELECT_KEYS, wanted)():
        if to_datetime(row.until) > at:
            box = by_id[row.mailbox_id]
            box.known[row.dedup_key] = _build_send_result(box, MessageId(row.message_id), row.seq, duplicate=True)


def _build_send_result(box: _LockedMailbox, message_id: MessageId, seq: int | None, **more: Any) -> SendReceipt:
    mailbox = box.mailbox
    return SendReceipt(message_id=message_id, mailbox_id=mailbox.id, seq=seq, session_id=mailbox.session_id, **more)


def _send(
    sql: Statements,
    message: NewMessage,
    boxes: dict[MailboxKey, _LockedMailbox],
    refused: dict[MailboxKey, RequestError],
    writes: _PendingWrites,
    to_agent: _SendToAgent | None,
) -> SendReceipt | RequestError:
    box = boxes.get(_mailbox_key(message))
    if box is None:
        return refused.get(_mailbox_key(message)) or mailbox_not_found_error(message.address)
    if message.dedup_key is not None and message.dedup_key in box.known:
        return box.known[message.dedup_key]
    try:
        if box.mailbox.session_id is not None:
            assert to_agent is not None  # Such an address is a session's ID.
            sent = to_agent(message, box, writes.at)
        else:
            _require_due_in_time(box, message, writes.at)
            _require_capacity(sql, box, writes.at)
            writes.rows.append(_build_message_row(message, box, writes.at))
            sent = _build_send_result(box, message.id, _allocate_seq(box, message))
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
    transaction: Transaction,
    message: NewMessage,
    box: _LockedMailbox,
    at: datetime,
    *,
    session_messages: int,
    limits: SubmitLimits,
) -> SendReceipt:
    """Insert a message and queue it for the agent, in a savepoint that is rolled back on error."""
    mailbox = replace(box.mailbox, max_messages=session_messages)
    savepoint = transaction.savepoint()
    before = box.last_seq
    try:
        transaction.connection.execute(insert(messages).values(**_build_message_row(message, box, at)))
        seq = _allocate_seq(box, message)
        queued = queue_for_agent(transaction, mailbox, message, message.for_agent, seq=seq, limits=limits)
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


def _require_due_in_time(box: _LockedMailbox, message: NewMessage, at: datetime) -> None:
    """Raise `InvalidRequest` if the mailbox expires before the message's delay ends."""
    if message.delay and not is_unexpired(box.mailbox, at + message.delay):
        raise InvalidRequest(
            f"mailbox {box.mailbox.address} expires before the delay ends",
            code="invalid_delay",
            hint="use a mailbox with a longer TTL",
        )


def _require_capacity(sql: Statements, box: _LockedMailbox, at: datetime) -> None:
    """Raise `LimitReached` if the mailbox is still full after deleting its expired messages."""
    mailbox = box.mailbox
    if box.count < mailbox.max_messages:
        return
    expired = sql.execute(_SELECT_EXPIRED, box=mailbox.id, at=at)()
    box.count -= delete_message_rows(sql, mailbox.id, [row.id for row in expired])
    if box.count >= mailbox.max_messages:
        raise LimitReached(
            f"mailbox {mailbox.address} has reached its limit of {mailbox.max_messages} messages",
            code="mailbox_full",
            hint="wait until some are deleted or have expired",
        )


def _flush_writes(sql: Statements, boxes: dict[MailboxKey, _LockedMailbox], writes: _PendingWrites) -> None:
    sql.execute_many(_INSERT_MESSAGE, writes.rows)
    added = Counter(row["mailbox_id"] for row in writes.rows)
    for box in boxes.values():
        mailbox = box.mailbox
        if box.last_seq != mailbox.last_seq or mailbox.id in added:
            sql.execute(_COUNT_MESSAGES, box=mailbox.id, last_seq=box.last_seq, count=added[mailbox.id])
        delete_superseded_messages(sql, mailbox.id, box.newest)
    sql.execute_many(_UPSERT_KEY, sorted(writes.keys, key=lambda each: (each["mailbox_id"], each["dedup_key"])))
