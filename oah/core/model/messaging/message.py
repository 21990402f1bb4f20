"""Mailbox messages and the delivery state of messages for agents."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import IntEnum, StrEnum
from typing import Any, Literal, cast

from oah.core.model.ids import DeliveryId, MailboxId, MessageId, RunId, SessionId, WorkspaceId
from oah.errors import InvalidRequest

type PriorityLabel = Literal["normal", "urgent", "critical"]


class Priority(IntEnum):
    """Message priority. Higher priorities are delivered first, and each priority is FIFO."""

    NORMAL = 0
    URGENT = 1
    CRITICAL = 2

    @property
    def label(self) -> PriorityLabel:
        """The lowercase name used in subjects, headers and JSON."""
        return cast("PriorityLabel", self.name.lower())


def parse_priority(name: str | None) -> Priority:
    """Parse a priority name, defaulting to normal. Raises `InvalidRequest` if it is unknown."""
    try:
        return Priority.NORMAL if name is None else Priority[name.upper()]
    except KeyError:
        raise InvalidRequest(f"'{name}' is not a valid priority", hint="normal, urgent or critical") from None


@dataclass(frozen=True, slots=True, kw_only=True)
class Message:
    """A row of `messages`. `payload` is empty in metadata-only listings."""

    id: MessageId
    mailbox_id: MailboxId
    seq: int
    """Gapless sequence number within the mailbox, in commit order. The protocol calls it `msg_id`."""
    priority: Priority
    sent_at: datetime
    payload: bytes = b""
    headers: bytes = b""
    """Raw `Name: value` lines, each ending in CRLF."""
    size: int = 0
    """Payload size in bytes."""
    sender: str | None = None
    key: str | None = None
    """Compaction key. Only the newest message with a given key is kept."""
    tags: tuple[str, ...] = ()
    expires_at: datetime | None = None


class MessageMode(StrEnum):
    """How a message reaches a session's agent."""

    WAIT = "wait"
    """Delivered when the agent is next idle, before the next run's prompt."""
    STEER = "steer"
    """Typed into the current turn."""
    RUN = "run"
    """Submitted as a run on the session."""


class MessageState(StrEnum):
    """Delivery state of a message for an agent."""

    QUEUED = "queued"
    DELIVERED = "delivered"
    """Typed into the agent, whose turn is still in progress."""
    ACKED = "acked"
    """The turn that the message started has ended, or the agent acknowledged it."""
    EXPIRED = "expired"
    DEAD = "dead"

    @property
    def is_final(self) -> bool:
        """Whether the state is final, so that the acknowledgement cursor can advance past it."""
        return self in (MessageState.ACKED, MessageState.EXPIRED, MessageState.DEAD)


class WakeMode(StrEnum):
    """Whether a message starts the session's agent if it is not running."""

    EAGER = "eager"
    LAZY = "lazy"


@dataclass(frozen=True, slots=True, kw_only=True)
class Sender:
    """The authenticated sender of a message. No field is supplied by the sender."""

    by: str
    """The key or user."""
    session_id: SessionId | None = None
    run_id: RunId | None = None
    name: str | None = None
    """The name by which the recipient knows the sender, between a lead and its children."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentMessage:
    """A row of ``agent_messages``: a message for a session's agent."""

    message_id: MessageId
    workspace_id: WorkspaceId
    session_id: SessionId
    seq: int | None
    """None while the message is delayed."""
    mode: MessageMode
    state: MessageState
    delivery_id: DeliveryId
    attempts: int
    sender: Sender
    created_at: datetime
    outcome: str | None = None
    """Result of the latest injection: `confirmed`, `unverified` or `failed`."""
    redelivered: bool = False
    """Whether the agent may have received the message before."""
    run_id: RunId | None = None
    """The run that delivered the message or was created from it."""
    callback: str | None = None
    expires_at: datetime | None = None
    delivered_at: datetime | None = None
    ended_at: datetime | None = None
    reason: str | None = None
    payload: bytes = b""
    headers: bytes = b""
    priority: Priority = Priority.NORMAL
    note: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Cursors:
    """Positions in a session's message sequence.

    All messages up to `acked` are settled. `received` is the newest delivered message, and `last` is the newest stored
    one.
    """

    received: int
    acked: int
    last: int
