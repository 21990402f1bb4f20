"""Answers to requests, as both generations of the protocol's clients read them. Pure.

The older one takes the mere presence of ``error`` for a failure and has ``msg_id`` as text; the newer one asks whether
``error`` is empty and has it as a number. ``error`` therefore is left out of a good answer to the older, and empty in
one to the newer; an answer to CREATE, which both send to the same subject, has the names of both.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from oah.core.model.mailbox import Mailbox
from oah.core.model.message import Message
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
from oah.gateway.subjects import InvalidSubject, ProtocolVersion
from oah.ports.mailboxes import SendReceipt

ResponseBody = Mapping[str, Any]
ENVELOPE_BYTES = 1_024
"""Bytes of an answer that are no items."""

_CODES: Mapping[type[OahError], int] = {
    InvalidRequest: 400,
    Forbidden: 403,
    NotFound: 404,
    Conflict: 409,
    PayloadTooLarge: 413,
    LimitReached: 429,
}


def encode_response(answer: ResponseBody) -> bytes:
    """As it goes over the wire."""
    return json.dumps(answer, separators=(",", ":"), ensure_ascii=False).encode("utf-8", "replace")


def build_success(version: ProtocolVersion, **fields: Any) -> ResponseBody:
    """A good answer."""
    return {"error": "", **fields} if version is ProtocolVersion.PULL else fields


def build_error(error: OahError) -> ResponseBody:
    """A refusal, or that it could not be done now. What is ours to know stays with us."""
    if not isinstance(error, RequestError):
        return {"error": "the service is not available, try again", "code": 503}
    code = 410 if error.code == "mailbox_expired" else next((c for k, c in _CODES.items() if isinstance(error, k)), 400)
    return {"error": error.message, "code": code}


def build_subject_error(error: InvalidSubject) -> ResponseBody:
    """A subject that cannot be used."""
    return {"error": error.text, "code": error.code}


def format_msg_id(version: ProtocolVersion, seq: int | None) -> str | int:
    """``msg_id``; of a delayed message, which has none yet, -1."""
    found = -1 if seq is None else seq
    return str(found) if version is ProtocolVersion.MAIL else found


def build_create_response(mailbox: Mailbox, *, new: bool) -> ResponseBody:
    """For both generations at once."""
    return {"mail_id": mailbox.address, "mail_address": mailbox.address, "is_new": new}


def build_send_response(version: ProtocolVersion, found: SendReceipt) -> ResponseBody:
    """The receipt of a message."""
    fields: dict[str, Any] = {"msg_id": format_msg_id(version, found.seq)}
    if found.duplicate:
        fields["duplicate"] = True
    return build_success(version, **fields)


def serialize_metadata(message: Message) -> ResponseBody:
    """An item of LIST."""
    return {
        "msg_id": format_msg_id(ProtocolVersion.MAIL, message.seq),
        "priority": message.priority.label,
        "ts": int(message.sent_at.timestamp()),
    }


def serialize_message(message: Message, *, attempt: int | None = None) -> ResponseBody:
    """An item of FETCH and QUERY: its payload in base64, which is what the clients decode and what keeps bytes."""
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


def fit_items(items: Iterable[ResponseBody], budget: int, *, least: int = 0) -> tuple[Sequence[ResponseBody], bool]:
    """As many as fit into so many bytes, and the first ``least`` however large; whether that was all."""
    found: list[ResponseBody] = []
    for item in items:
        budget -= len(encode_response(item)) + 1
        if budget < 0 and len(found) >= least:
            return found, False
        found.append(item)
    return found, True
