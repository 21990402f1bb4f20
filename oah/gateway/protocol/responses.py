"""Build JSON responses for both versions of the mq9 protocol.

Older clients treat any `error` field as a failure and expect `msg_id` as a string. Newer clients expect an empty
`error` on success and a numeric `msg_id`. Both send CREATE to the same subject, so its response includes the field
names of both versions.
"""

import base64
import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from oah.core.model.messaging.mailbox import Mailbox
from oah.core.model.messaging.message import Message
from oah.errors import (
    Conflict,
    Forbidden,
    InvalidRequest,
    LimitReached,
    NotFound,
    OahError,
    PayloadTooLarge,
    RequestError,
)
from oah.gateway.protocol.priority_aliases import priority_name
from oah.gateway.protocol.subjects import InvalidSubject, ProtocolVersion, RequestSubject, Verb
from oah.ports.store.messaging.mailboxes import SendReceipt

ResponseBody = Mapping[str, Any]
ENVELOPE_BYTES = 1_024
"""Bytes reserved in a response for fields other than its items."""

_CODES: Mapping[type[OahError], int] = {
    InvalidRequest: 400,
    Forbidden: 403,
    NotFound: 404,
    Conflict: 409,
    PayloadTooLarge: 413,
    LimitReached: 429,
}


def encode_response(answer: ResponseBody) -> bytes:
    """Encode a response as compact UTF-8 JSON."""
    return json.dumps(answer, separators=(",", ":"), ensure_ascii=False).encode("utf-8", "replace")


def build_success(version: ProtocolVersion, **fields: Any) -> ResponseBody:
    """Build a success response for the given protocol version."""
    return {"error": "", **fields} if version is ProtocolVersion.PULL else fields


def build_error(error: OahError) -> ResponseBody:
    """Build an error response. Internal errors become a generic 503 that reveals no details."""
    if not isinstance(error, RequestError):
        return {"error": "the service is not available, try again", "code": 503}
    code = 410 if error.code == "mailbox_expired" else next((c for k, c in _CODES.items() if isinstance(error, k)), 400)
    return {"error": error.message, "code": code}


def build_subject_error(error: InvalidSubject) -> ResponseBody:
    """Build the error response for an invalid subject."""
    return {"error": error.text, "code": error.code}


def format_msg_id(version: ProtocolVersion, seq: int | None) -> str | int:
    """Format a `msg_id`. A delayed message has no sequence number yet and gets -1."""
    found = -1 if seq is None else seq
    return str(found) if version is ProtocolVersion.MAIL else found


def build_create_response(mailbox: Mailbox, *, new: bool) -> ResponseBody:
    """Build a CREATE response that both protocol versions accept."""
    return {"mail_id": mailbox.address, "mail_address": mailbox.address, "is_new": new}


def build_send_response(version: ProtocolVersion, found: SendReceipt) -> ResponseBody:
    """Build the receipt for a sent message."""
    fields: dict[str, Any] = {"msg_id": format_msg_id(version, found.seq)}
    if found.duplicate:
        fields["duplicate"] = True
    return build_success(version, **fields)


def build_answer_response(request: RequestSubject, *, applied: bool) -> ResponseBody:
    """Build the response to a DELETE, an ACK or a reply to a delivery."""
    fields = {Verb.DELETE: {"deleted": applied}, Verb.REPLY: {"applied": applied}}
    return build_success(request.era, **fields.get(request.verb, {}))


def serialize_metadata(message: Message) -> ResponseBody:
    """Build a LIST item, which has no payload."""
    return {
        "msg_id": format_msg_id(ProtocolVersion.MAIL, message.seq),
        "priority": priority_name(message),
        "ts": int(message.sent_at.timestamp()),
    }


def serialize_message(message: Message, *, attempt: int | None = None) -> ResponseBody:
    """Build a FETCH or QUERY item with a base64-encoded payload."""
    fields: dict[str, Any] = {
        "msg_id": message.seq,
        "payload": base64.b64encode(message.payload).decode(),
        "priority": message.priority.label,
        "header": list(message.headers) or None,
        "create_time": int(message.sent_at.timestamp()),
    }
    if attempt is not None:
        fields["attempt"] = attempt
    return fields


def fit_items(items: Iterable[ResponseBody], budget: int, *, minimum: int = 0) -> tuple[Sequence[ResponseBody], bool]:
    """Return the leading items that fit in `budget` bytes, and whether all of them did.

    The first `minimum` items are included regardless of size.
    """
    found: list[ResponseBody] = []
    for item in items:
        budget -= len(encode_response(item)) + 1
        if budget < 0 and len(found) >= minimum:
            return found, False
        found.append(item)
    return found, True
