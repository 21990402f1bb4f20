"""NATS client commands, and the protocol errors that close a connection.

Subjects and subscription IDs are decoded with `surrogateescape`, so invalid UTF-8 round-trips unchanged.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

UTF8_ERRORS = "surrogateescape"


@dataclass(frozen=True, slots=True)
class Connect:
    """``CONNECT {json}``; every key is optional."""

    options: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Ping:
    """``PING``."""


@dataclass(frozen=True, slots=True)
class Pong:
    """``PONG``."""


@dataclass(frozen=True, slots=True)
class Publish:
    """`PUB` or `HPUB`. `headers` is the whole `NATS/1.0` block, and is empty for `PUB`."""

    subject: str
    payload: bytes
    reply: str | None = None
    headers: bytes = b""


@dataclass(frozen=True, slots=True)
class Subscribe:
    """``SUB``."""

    subject: str
    sid: str
    queue: str | None = None


@dataclass(frozen=True, slots=True)
class Unsubscribe:
    """`UNSUB`. If `max_messages` is set, it takes effect after that many messages in total have been delivered."""

    sid: str
    max_messages: int | None = None


Command = Connect | Ping | Pong | Publish | Subscribe | Unsubscribe


class ProtocolViolation(Exception):
    """A protocol error. The gateway sends `text` to the client and closes the connection."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.text = text


UNKNOWN = "Unknown Protocol Operation"
TOO_LONG = "maximum control line exceeded"
TOO_LARGE = "Maximum Payload Violation"
UNAUTHORIZED = "Authorization Violation"
REVOKED = "User Authentication Revoked"
