"""Store interface for tracing a message's delivery history."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Protocol

from oah.core.model.ids import MessageId, WorkspaceId
from oah.core.model.messaging.mailbox import Mailbox
from oah.core.model.messaging.message import AgentMessage, Message
from oah.core.model.runs.event import Event


class GroupDeliveryState(StrEnum):
    """Delivery state of a message within a queue group."""

    AHEAD = "ahead"
    """No member has received the message yet."""
    HELD = "held"
    """A member holds a lease on the message."""
    GIVEN_BACK = "given_back"
    """The message was returned and will be redelivered, possibly after a delay."""
    DONE = "done"


@dataclass(frozen=True, slots=True)
class GroupDelivery:
    """A message's status in one queue group. `until` is the end of its lease or redelivery delay."""

    group: str
    state: GroupDeliveryState
    attempts: int = 0
    until: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadLetterSummary:
    """Summary of a dead letter for the traced message."""

    id: str
    code: str
    reason: str
    attempts: int
    last_at: datetime
    redriven_at: datetime | None = None
    redriven_by: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class MessageTrace:
    """All stored information about a message.

    `message` and `mailbox` are None if they were deleted but other records remain. `due_at` is the end of any delay.
    `events` come from the sending and receiving sessions.
    """

    id: MessageId
    message: Message | None
    mailbox: Mailbox | None
    due_at: datetime | None
    settled_at: datetime | None
    for_agent: AgentMessage | None
    groups: Sequence[GroupDelivery]
    letters: Sequence[DeadLetterSummary]
    events: Sequence[Event]


class MessageTraceStore(Protocol):
    """Searches all records that refer to a message. Intended for interactive diagnosis, not polling."""

    def trace_message(self, message_id: MessageId, workspace_id: WorkspaceId | None) -> MessageTrace:
        """Return a message's delivery state, dead letters and events.

        Raises NotFound `message_not_found` if no record of it remains, or if it belongs to another workspace.
        """
        ...
