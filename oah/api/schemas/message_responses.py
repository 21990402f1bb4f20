"""Serialize mailboxes and messages as JSON, SSE frames or raw responses.

In JSON, a payload appears as `payload` if it is valid UTF-8 and as `payload_base64` otherwise.
"""

import base64
from collections.abc import Mapping
from typing import cast

from starlette.responses import Response

from oah.api.schemas.responses import format_timestamp, json_bytes, to_seconds
from oah.core import documents
from oah.core.model.ids import MailboxId
from oah.core.model.messaging.mailbox import Mailbox
from oah.core.model.messaging.message import Message, Priority
from oah.ports.store.messaging.mailboxes import LeasedMessage, SendReceipt, Watermarks
from oah.ports.store.messaging.message_traces import MessageTrace
from oah.services.messaging.trace import build_hops

OCTET_STREAM = "application/octet-stream"
MAX_POSITION_DIGITS = 18


def mailbox_document(mailbox: Mailbox) -> documents.Mailbox:
    """Serialize a mailbox. `messages` is the most recently recorded count."""
    return {
        "id": mailbox.id,
        "address": mailbox.address,
        "workspace_id": mailbox.workspace_id,
        "session_id": mailbox.session_id,
        "public": mailbox.public,
        "description": mailbox.description,
        "ttl_seconds": to_seconds(mailbox.ttl),
        "created_at": format_timestamp(mailbox.created_at),
        "expires_at": format_timestamp(mailbox.expires_at),
        "auto_ack": mailbox.auto_ack,
        "max_messages": mailbox.max_messages,
        "messages": mailbox.messages,
        "last_seq": mailbox.last_seq,
    }


def sent_document(address: str, sent: SendReceipt) -> documents.SendReceipt:
    """Serialize the result of a send."""
    return {
        "id": sent.message_id,
        "address": address,
        "seq": sent.seq,
        "duplicate": sent.duplicate,
        "session_id": sent.session_id,
    }


def message_metadata_document(message: Message) -> documents.MessageSummary:
    """Serialize a message without its payload."""
    return {
        "id": message.id,
        "seq": message.seq,
        "priority": message.priority.label,
        "sent_at": format_timestamp(message.sent_at),
        "expires_at": format_timestamp(message.expires_at),
        "size": message.size,
        "sender": message.sender,
        "key": message.key,
        "tags": list(message.tags),
        "headers": parse_header_lines(message.headers),
    }


def message_document(message: Message) -> documents.EncodedMessage:
    """Serialize a message with its payload."""
    summary = cast("documents.EncodedMessage", message_metadata_document(message))
    try:
        return {**summary, "payload": message.payload.decode("utf-8")}
    except UnicodeDecodeError:
        return {**summary, "payload_base64": base64.b64encode(message.payload).decode("ascii")}


def leased_document(leased: LeasedMessage) -> documents.EncodedLeasedMessage:
    """Serialize a message with its lease."""
    return {"lease_id": leased.lease_id, "attempt": leased.attempt, **message_document(leased.message)}


def parse_header_lines(lines: bytes) -> dict[str, list[str]]:
    """Parse stored header lines into lists of values by name."""
    found: dict[str, list[str]] = {}
    for line in lines.decode("utf-8", "replace").split("\r\n"):
        name, colon, value = line.partition(":")
        if colon:
            found.setdefault(name, []).append(value.strip())
    return found


def payload_response(message: Message, leased: LeasedMessage | None = None) -> Response:
    """Build a response with the raw payload as its body and the message metadata in headers."""
    metadata: Mapping[str, str | None] = {
        "oah-message-id": message.id,
        "oah-seq": str(message.seq),
        "oah-priority": message.priority.label,
        "oah-sent-at": format_timestamp(message.sent_at),
        "oah-expires-at": format_timestamp(message.expires_at),
        "oah-lease-id": None if leased is None else leased.lease_id,
        "oah-attempt": None if leased is None else str(leased.attempt),
        "cache-control": "no-store",
        "x-content-type-options": "nosniff",
    }
    headers = {name: value for name, value in metadata.items() if value is not None}
    return Response(message.payload, 200, headers, OCTET_STREAM)


def trace_document(trace: MessageTrace) -> documents.MessageTrace:
    """Serialize a message's delivery history."""
    agent = trace.for_agent
    return {
        "id": trace.id,
        "mailbox": None if trace.mailbox is None else trace.mailbox.address,
        "session_id": None if agent is None else agent.session_id,
        "state": None if agent is None else agent.state,
        "message": None if trace.message is None else message_metadata_document(trace.message),
        "hops": [{"at": format_timestamp(hop.at), "hop": hop.hop, "data": dict(hop.data)} for hop in build_hops(trace)],
        "groups": [
            {"group": one.group, "state": one.state, "attempts": one.attempts, "until": format_timestamp(one.until)}
            for one in trace.groups
        ],
    }


def encode_position(mailbox_id: MailboxId, watermarks: Watermarks) -> str:
    """Encode a reader's position as an SSE ID: the mailbox ID, then the watermark of each priority."""
    return ".".join([mailbox_id, *(str(watermarks.watermarks.get(priority, 0)) for priority in Priority)])


def parse_position(text: str | None, mailbox_id: MailboxId) -> Watermarks | None:
    """Parse a position into watermarks, or return None if it is malformed.

    A position from an earlier mailbox at the same address yields empty watermarks.
    """
    if text is None or not text.strip():
        return Watermarks()
    parts = text.strip().split(".")
    numbers = parts[1:]
    if len(numbers) != len(Priority) or not all(one.isascii() and one.isdigit() for one in numbers):
        return None
    if any(len(one) > MAX_POSITION_DIGITS for one in numbers):
        return None
    if parts[0] != mailbox_id:
        return Watermarks()
    return Watermarks({priority: int(one) for priority, one in zip(Priority, numbers, strict=True)})


def message_frame(mailbox_id: MailboxId, message: Message, watermarks: Watermarks) -> bytes:
    """Encode a message as an SSE event."""
    return encode_sse_frame("message", message_document(message), id_=encode_position(mailbox_id, watermarks))


def encode_sse_frame(name: str, document: object, *, id_: str | None = None) -> bytes:
    """Encode an SSE event. An event without an ID leaves the reader's position unchanged."""
    id_line = b"" if id_ is None else b"id: %s\n" % id_.encode()
    return b"event: %s\n%sdata: %s\n\n" % (name.encode(), id_line, json_bytes(document))
