"""Parse messages sent as JSON, or as a raw body with options in headers.

Any body not declared as JSON is the payload itself, so `curl --data-binary @file` sends a file.
"""

import base64
import binascii
import math
import re
from collections.abc import Iterable, Mapping
from datetime import timedelta
from typing import Any

from fastapi import Request
from pydantic import Field, ValidationError

from oah.api.problems import InvalidBody
from oah.core.model.ids import WorkspaceId
from oah.core.model.messaging.mailbox import SESSION_PREFIX
from oah.core.model.messaging.message import MessageMode, Sender, parse_priority
from oah.core.specs.base import Body, Number
from oah.errors import InvalidRequest
from oah.ports.store.messaging.mailboxes import AgentDeliveryOptions, OutgoingMessage

JSON = "application/json"
OPTION_PREFIX = "oah-"
MESSAGE_HEADER_PREFIX = "oah-header-"
IDEMPOTENCY_HEADER = "idempotency-key"

_HEADER_NAME = re.compile(r"[!-9;-~]{1,256}\Z")
"""Valid header names: printable ASCII without spaces or colons."""


class MessageBody(Body):
    """A message to send. Set exactly one of `payload` (text) and `payload_base64`."""

    payload: str | None = Field(default=None, description="The payload as text.")
    payload_base64: str | None = Field(default=None, description="The payload as base64.")
    priority: str | None = Field(default=None, description="`normal` (default), `urgent` or `critical`.")
    headers: dict[str, str | list[str]] = Field(default_factory=dict, description="Message headers.")
    ttl_seconds: Number | None = Field(default=None, description="Time until it expires.")
    delay_seconds: Number | None = Field(default=None, description="Time before the message can be delivered.")
    key: str | None = Field(default=None, description="Replace any older message that has this key.")
    tags: list[str] = Field(default_factory=list, description="Tags to filter by.")


def openapi_request_body() -> dict[str, Any]:
    """Return the OpenAPI request body for the send route."""
    return {
        "required": True,
        "content": {
            JSON: {"schema": MessageBody.model_json_schema()},
            "application/octet-stream": {"schema": {"type": "string", "format": "binary"}},
        },
    }


def is_json_request(request: Request) -> bool:
    """Return whether the request's content type is JSON."""
    return request.headers.get("content-type", "").partition(";")[0].strip().lower() == JSON


async def parse_message_request(
    request: Request, workspace_id: WorkspaceId, address: str, sender: Sender
) -> OutgoingMessage:
    """Parse the message in a request. Raises `InvalidRequest` or `InvalidBody`."""
    raw = await request.body()
    headers = {name: _decode_header_value(value) for name, value in request.headers.items()}
    if is_json_request(request):
        body = _parse_json_body(raw)
        payload = _decode_payload(body)
        message_headers = encode_header_lines(body.headers)
    else:
        body, payload = _parse_option_headers(headers), raw
        message_headers = encode_header_lines(
            {name[len(MESSAGE_HEADER_PREFIX) :]: value for name, value in headers.items() if _is_message_header(name)}
        )
    return OutgoingMessage(
        workspace_id=workspace_id,
        address=address,
        payload=payload,
        priority=parse_priority(body.priority),
        headers=message_headers,
        sender=sender.by,
        dedup_key=headers.get(IDEMPOTENCY_HEADER) or None,
        key=body.key,
        tags=tuple(body.tags),
        ttl=to_timedelta(body.ttl_seconds, "ttl_seconds"),
        delay=to_timedelta(body.delay_seconds, "delay_seconds"),
        for_agent=AgentDeliveryOptions(mode=MessageMode.WAIT, sender=sender)
        if address.startswith(SESSION_PREFIX)
        else None,
    )


def to_timedelta(value: float | None, field_name: str) -> timedelta | None:
    """Convert seconds to a timedelta. Raises `InvalidRequest` if the value is out of range."""
    if value is None:
        return None
    try:
        return timedelta(seconds=value)
    except OverflowError, ValueError:
        raise InvalidRequest(f"{field_name} is out of range") from None


def encode_header_lines(values: Mapping[str, str | list[str]]) -> bytes:
    """Encode headers as `Name: value` lines for storage. Raises `InvalidRequest`."""
    lines = []
    for name, each in values.items():
        if not _HEADER_NAME.match(name):
            raise InvalidRequest(f"{name[:80]!r} is not a valid header name: use ASCII without spaces or colons")
        for value in [each] if isinstance(each, str) else each:
            if any(not c.isprintable() and c != "\t" for c in value):
                raise InvalidRequest(f"the value of header '{name}' has line breaks or control characters")
            lines.append(f"{name}: {value}\r\n".encode())
    return b"".join(lines)


def _parse_json_body(raw: bytes) -> MessageBody:
    try:
        return MessageBody.model_validate_json(raw)
    except ValidationError as error:
        raise InvalidBody(MessageBody, error) from error


def _decode_payload(body: MessageBody) -> bytes:
    if (body.payload is None) == (body.payload_base64 is None):
        raise InvalidRequest("give either 'payload' (text) or 'payload_base64'")
    if body.payload is not None:
        try:
            return body.payload.encode()
        except UnicodeEncodeError:
            raise InvalidRequest("payload contains a lone surrogate", hint="payload_base64 takes any bytes") from None
    try:
        return base64.b64decode(body.payload_base64 or "", validate=True)
    except binascii.Error, ValueError:
        raise InvalidRequest("payload_base64 is not valid base64") from None


def _decode_header_value(value: str) -> str:
    """Reinterpret a Latin-1 header value as UTF-8 where possible."""
    try:
        return value.encode("latin-1").decode("utf-8")
    except UnicodeDecodeError:
        return value


def _is_message_header(name: str) -> bool:
    return name.startswith(MESSAGE_HEADER_PREFIX) and len(name) > len(MESSAGE_HEADER_PREFIX)


def _parse_option_headers(headers: Mapping[str, str]) -> MessageBody:
    """Parse the options of a raw message. An unknown `OAH-` header raises `InvalidRequest`, to catch typos."""
    known = {"priority", "ttl-seconds", "delay-seconds", "key", "tags"}
    found = {name[len(OPTION_PREFIX) :]: value for name, value in headers.items() if name.startswith(OPTION_PREFIX)}
    unknown = {name for name in found if name not in known and not name.startswith("header-")}
    if unknown:
        raise InvalidRequest(
            f"unknown header: {_format_header_names(unknown)}",
            hint=f"supported headers: {_format_header_names(known)}, OAH-Header-NAME",
        )
    return MessageBody(
        priority=found.get("priority"),
        ttl_seconds=_parse_seconds("OAH-TTL-Seconds", found.get("ttl-seconds")),
        delay_seconds=_parse_seconds("OAH-Delay-Seconds", found.get("delay-seconds")),
        key=found.get("key"),
        tags=[tag.strip() for tag in found.get("tags", "").split(",") if tag.strip()],
    )


def _format_header_names(names: Iterable[str]) -> str:
    return ", ".join(sorted(f"OAH-{name.title().replace('Ttl', 'TTL')}" for name in names))


def _parse_seconds(name: str, text: str | None) -> float | None:
    if text is None:
        return None
    try:
        value = float(text)
    except ValueError:
        value = math.nan
    if not math.isfinite(value):
        raise InvalidRequest(f"{name} is not a valid number of seconds: {text[:40]!r}")
    return value
