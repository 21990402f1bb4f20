"""Dead-letter and redrive messages that a queue group failed to process.

The dead letter contains the full message. A redrive keeps the message ID and, in the original mailbox, its sequence
number, so only the group that failed receives it again.
"""

import base64
import secrets
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import delete, insert, select, text, tuple_, update

from oah.adapters.sql.columns import MICROSECOND
from oah.adapters.sql.db.rows import decode_description
from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.dead_letter_writer import upsert_dead_letter
from oah.adapters.sql.messaging.rows import (
    is_unexpired,
    lock_mailboxes,
    mailbox_from_row,
    mark_mailboxes_changed,
    read_database_time,
)
from oah.adapters.sql.schema.maintenance import DEAD, dead_letters
from oah.adapters.sql.schema.messaging import group_leases, mailboxes, messages
from oah.core.model.messaging.mailbox import Mailbox
from oah.core.model.messaging.message import Message, parse_priority
from oah.errors import Conflict
from oah.ports.store.maintenance.dead_letters import DeadLetter, DeadLetterKind

ATTEMPTS_SPENT = "attempts_spent"
TERMINATED = "message_terminated"
_REASONS = {ATTEMPTS_SPENT: "not acknowledged by queue group", TERMINATED: "terminated by queue group"}


def dead_letter_message(
    transaction: Transaction, mailbox: Mailbox, message: Message, *, group: str, attempts: int, code: str
) -> None:
    """Write a dead letter for a message in a locked mailbox. The caller decides whether to delete the message."""
    ttl_us = None if message.expires_at is None else (message.expires_at - message.sent_at) // MICROSECOND
    row: dict[str, Any] = {
        "id": f"dl_{message.id}.{secrets.token_hex(4)}",
        "workspace_id": mailbox.workspace_id,
        "kind": DeadLetterKind.MESSAGE.value,
        "subject": _choose_subject(transaction, message, group),
        "session_id": None,
        "code": code,
        "reason": f"{_REASONS[code]} {group} after {attempts} attempts",
        "payload": {
            "message_id": message.id,
            "mailbox": mailbox.address,
            "mailbox_id": mailbox.id,
            "group": group,
            "seq": message.seq,
            "priority": message.priority.label,
            "sender": message.sender,
            "key": message.key,
            "tags": list(message.tags),
            "headers_base64": base64.b64encode(message.headers).decode(),
            "size": message.size,
            "sent_at": message.sent_at.isoformat(),
            "life_us": ttl_us,
        },
        "payload_bytes": message.payload,
        "attempts": attempts,
        "note": None,
    }
    upsert_dead_letter(transaction, row, first_at=message.sent_at)


def _choose_subject(transaction: Transaction, message: Message, group: str) -> str:
    """Return the message's ID, with the group's name if another group's dead letter has that subject.

    A subject has only one dead letter, and each group needs its own for a redrive.
    """
    query = select(dead_letters.c.payload).filter_by(kind=DeadLetterKind.MESSAGE.value, subject=message.id)
    payloads = transaction.connection.scalars(query.where(text(DEAD)))
    is_taken = any(decode_description(each).get("group") != group for each in payloads)
    return f"{message.id}:{group}" if is_taken else message.id


def _get_message_id(letter: DeadLetter) -> str:
    return letter.subject.partition(":")[0]


def lock_redrive_mailboxes(transaction: Transaction, letters: Sequence[str]) -> None:
    """Lock the dead letters' original mailboxes and any that now have the same addresses, in ID order."""
    connection = transaction.connection
    statement = select(dead_letters.c.workspace_id, dead_letters.c.payload).where(
        dead_letters.c.id.in_(letters),
        dead_letters.c.kind == DeadLetterKind.MESSAGE.value,
        dead_letters.c.session_id.is_(None),
    )
    rows = [(row.workspace_id, decode_description(row.payload)) for row in connection.execute(statement)]
    ids = {payload["mailbox_id"] for _, payload in rows if "mailbox_id" in payload}
    names = sorted({(workspace, payload["mailbox"]) for workspace, payload in rows if "mailbox_id" in payload})
    if names:
        by_address = select(mailboxes.c.id).where(tuple_(mailboxes.c.workspace_id, mailboxes.c.address).in_(names))
        ids |= set(connection.execute(by_address).scalars())
    lock_mailboxes(connection, ids)


def redrive_group_message(transaction: Transaction, letter: DeadLetter) -> None:
    """Redrive a message to the group that failed it.

    Raises `Conflict` with code `not_redrivable` if the mailbox no longer exists.
    """
    connection = transaction.connection
    payload = letter.payload
    mailbox = _lock_target_mailbox(transaction, letter) if "mailbox_id" in payload else None
    at = read_database_time(connection)
    if mailbox is None or not is_unexpired(mailbox, at):
        raise Conflict(
            f"the mailbox of {letter.id} no longer exists",
            code="not_redrivable",
            hint="send a new message from the dead letter's payload",
        )
    same = mailbox.id == payload["mailbox_id"]
    stored_mailbox_id = connection.execute(
        select(messages.c.mailbox_id).where(messages.c.id == _get_message_id(letter))
    ).scalar()
    if (
        stored_mailbox_id is not None and stored_mailbox_id != mailbox.id
    ):  # the row would be swept with the expired mailbox
        connection.execute(delete(messages).where(messages.c.id == _get_message_id(letter)))
        stored_mailbox_id = None
    if stored_mailbox_id is None:
        seq = int(payload["seq"]) if same else mailbox.last_seq + 1
        connection.execute(insert(messages).values(**_build_message_row(letter, mailbox, seq, at)))
        counted: dict[str, Any] = {"messages": mailboxes.c.messages + 1, "last_seq": max(seq, mailbox.last_seq)}
        connection.execute(update(mailboxes).where(mailboxes.c.id == mailbox.id).values(**counted))
    else:
        connection.execute(
            update(messages)
            .where(messages.c.id == _get_message_id(letter))
            .values(expires_at=_compute_expiry(letter, at))
        )
    if same:
        _make_available_to_group(transaction, letter, mailbox)
    mark_mailboxes_changed(connection, [mailbox.id])


def _lock_target_mailbox(transaction: Transaction, letter: DeadLetter) -> Mailbox | None:
    """Lock and return the original mailbox or, if it has expired, the one that now has its address."""
    connection = transaction.connection
    found = lock_mailboxes(connection, [letter.payload["mailbox_id"]])
    for mailbox in found.values():
        if is_unexpired(mailbox, read_database_time(connection)):
            return mailbox
    row = connection.execute(
        select(mailboxes)
        .where(mailboxes.c.workspace_id == letter.workspace_id, mailboxes.c.address == letter.payload["mailbox"])
        .with_for_update(key_share=True)
    ).first()
    return None if row is None else mailbox_from_row(row)


def _build_message_row(letter: DeadLetter, mailbox: Mailbox, seq: int, at: datetime) -> dict[str, Any]:
    payload = letter.payload
    return {
        "id": _get_message_id(letter),
        "mailbox_id": mailbox.id,
        "seq": seq,
        "priority": parse_priority(payload["priority"]).value,
        "payload": letter.payload_bytes or b"",
        "headers": base64.b64decode(payload["headers_base64"]),
        "sender": payload.get("sender"),
        "key": payload.get("key"),
        "tags": list(payload.get("tags", ())),
        "sent_at": at,
        "expires_at": _compute_expiry(letter, at),
    }


def _compute_expiry(letter: DeadLetter, at: datetime) -> datetime | None:
    """Return an expiry time that gives the message its full TTL again, even if its row still exists."""
    ttl_us = letter.payload.get("life_us")
    return None if ttl_us is None else at + timedelta(microseconds=ttl_us)


def _make_available_to_group(transaction: Transaction, letter: DeadLetter, mailbox: Mailbox) -> None:
    payload = letter.payload
    statement = transaction.upsert(group_leases).values(
        mailbox_id=mailbox.id,
        group_name=payload["group"],
        priority=parse_priority(payload["priority"]).value,
        seq=int(payload["seq"]),
        attempts=0,
        most_attempts=letter.attempts,
        until=None,
    )
    transaction.connection.execute(statement.on_conflict_do_nothing())
