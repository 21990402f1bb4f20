"""Mailboxes: ordered, durable message queues that are named, private or owned by a session."""

import re
from dataclasses import dataclass
from datetime import datetime, timedelta

from oah.core.model.ids import MailboxId, SessionId, WorkspaceId
from oah.errors import InvalidRequest

MAX_ADDRESS_LENGTH = 128
"""Maximum characters in an address, as set by the mq9 protocol."""
PRIVATE_PREFIX = "m-"
SESSION_PREFIX = "ses_"
PUSHED_HOLDER_PREFIX = "push:"
"""Marks a lease holder to which a gateway pushes messages ahead of its work. The gateway renews these leases."""
RESERVED = frozenset({"normal", "urgent", "critical"})
"""Not allowed as the last token of an address, because subjects use that position for the priority."""

_TOKEN = re.compile(r"[a-z0-9_-]+\Z")


@dataclass(frozen=True, slots=True, kw_only=True)
class Mailbox:
    """A row of ``mailboxes``."""

    id: MailboxId
    workspace_id: WorkspaceId
    address: str
    """A chosen name, a random 128-bit name, or a session ID."""
    public: bool
    created_at: datetime
    description: str = ""
    session_id: SessionId | None = None
    ttl: timedelta | None = None
    """The TTL requested at creation. None keeps the mailbox until it is deleted."""
    expires_at: datetime | None = None
    auto_ack: bool = False
    max_messages: int = 0
    """Capacity. Further messages are rejected."""
    last_seq: int = 0
    """The highest sequence number assigned so far."""
    messages: int = 0
    """The most recent message count."""
    turn: int = 0
    """Incremented when existing messages become readable again."""


def require_public_address(address: str) -> None:
    """Validate a user-chosen mailbox address.

    Raises:
        InvalidRequest: With code `invalid_address`.
    """
    if not address or len(address) > MAX_ADDRESS_LENGTH:
        raise _invalid(f"an address must have 1 to {MAX_ADDRESS_LENGTH} characters, got {len(address)}")
    tokens = address.split(".")
    for token in tokens:
        if not _TOKEN.match(token):
            raise _invalid(
                f"invalid address '{address}': each dot-separated part must consist of a-z, 0-9, - and _, got {token!r}"
            )
    if tokens[-1] in RESERVED:
        raise _invalid(f"invalid address '{address}': the last part '{tokens[-1]}' is reserved as a priority name")
    if address.startswith((PRIVATE_PREFIX, SESSION_PREFIX)):
        raise _invalid(f"invalid address '{address}': the prefixes {PRIVATE_PREFIX} and {SESSION_PREFIX} are reserved")


def _invalid(text: str) -> InvalidRequest:
    return InvalidRequest(text, code="invalid_address", hint="for example: team.reviews")
