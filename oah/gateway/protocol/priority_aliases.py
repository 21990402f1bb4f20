"""Map the priorities `high` and `low` of mq9's published clients to those of a mailbox.

A mailbox's address may end in either word, and that mailbox takes precedence. A tag records the sender's word, because
these clients fail to list a priority that they do not know.
"""

from dataclasses import dataclass, replace
from typing import NamedTuple

from oah.core.model.messaging.message import Message, Priority
from oah.gateway.protocol.subjects import MESSAGES, MailboxSelector, message_subject
from oah.ports.store.messaging.mailboxes import OutgoingMessage

_PRIORITIES = {"high": Priority.URGENT, "low": Priority.NORMAL}
_TAGS = {name: f"mq9-priority:{name}" for name in _PRIORITIES}


class Alias(NamedTuple):
    """A subject's meaning if its last token is a priority."""

    address: str
    name: str

    @property
    def selector(self) -> MailboxSelector:
        """The mailbox and priority to subscribe to."""
        return MailboxSelector(self.address, (_PRIORITIES[self.name],), low=self.name == "low")


@dataclass(frozen=True, slots=True)
class AmbiguousMessage:
    """A message that goes to its literal address if that is a mailbox, and otherwise to its alias."""

    literal: OutgoingMessage
    alias: Alias

    @property
    def payload(self) -> bytes:
        """The payload, which is the same either way."""
        return self.literal.payload

    def apply_alias(self) -> OutgoingMessage:
        """Return the message for the shorter address."""
        address, name = self.alias
        tags = (*self.literal.tags, _TAGS[name])
        return replace(self.literal, address=address, priority=_PRIORITIES[name], tags=tags)


type PublishedMessage = OutgoingMessage | AmbiguousMessage


def find_alias(subject: str) -> Alias | None:
    """Return the second meaning of a valid message subject, if it has one."""
    address, _, last = subject.removeprefix(MESSAGES).rpartition(".")
    return Alias(address, last) if last in _PRIORITIES and address and subject.startswith(MESSAGES) else None


def priority_name(message: Message) -> str:
    """Return a message's priority in its sender's words."""
    return next((name for name, tag in _TAGS.items() if tag in message.tags), message.priority.label)


def delivery_subject(address: str, message: Message) -> str:
    """Return the subject on which a message is pushed."""
    name = priority_name(message)
    return f"{MESSAGES}{address}.{name}" if name in _PRIORITIES else message_subject(address, message.priority)


def is_selected(message: Message, selector: MailboxSelector) -> bool:
    """Return whether a subscriber wants a message of its priorities. `low` and `normal` are stored as one."""
    return len(selector.priorities) > 1 or selector.low == (priority_name(message) == "low")
