"""Encode the NATS frames that the server sends to clients."""

import json
from collections.abc import Mapping
from typing import Any

from oah.gateway.protocol import headers
from oah.gateway.protocol.commands import UTF8_ERRORS

OK = b"+OK\r\n"
PING = b"PING\r\n"
PONG = b"PONG\r\n"
NO_RESPONDERS = headers.build_header_block(status="503")
"""Header block of a "no responders" reply."""


def encode_info(fields: Mapping[str, Any]) -> bytes:
    """Encode an `INFO` frame."""
    return b"INFO " + json.dumps(fields, separators=(",", ":")).encode() + b"\r\n"


def encode_error(text: str) -> bytes:
    """Encode an `-ERR` frame. The text is always quoted, because clients disconnect on unquoted errors."""
    safe = text.replace("'", "").replace("\r", " ").replace("\n", " ")
    return f"-ERR '{safe}'\r\n".encode("utf-8", UTF8_ERRORS)


def encode_subscribe_denied(subject: str, queue: str | None = None) -> bytes:
    """Encode a subscription rejection as a permissions violation, the only error that clients treat as non-fatal."""
    group = f' using queue "{queue}"' if queue else ""
    return encode_error(f'Permissions Violation for Subscription to "{subject}"{group}')


def encode_publish_denied(subject: str) -> bytes:
    """Encode a publish rejection as a non-fatal permissions violation."""
    return encode_error(f'Permissions Violation for Publish to "{subject}"')


def encode_message(subject: str, sid: str, payload: bytes, *, reply: str | None = None, block: bytes = b"") -> bytes:
    """Encode a `MSG` frame, or `HMSG` if there is a header block."""
    words = f"{subject} {sid} {reply} " if reply else f"{subject} {sid} "
    head = words.encode("utf-8", UTF8_ERRORS)
    if not block:
        return b"MSG %b%d\r\n%b\r\n" % (head, len(payload), payload)
    return b"HMSG %b%d %d\r\n%b%b\r\n" % (head, len(block), len(block) + len(payload), block, payload)
