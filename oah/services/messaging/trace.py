"""Build the timeline of a message's delivery."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from oah.core.model.runs.event import EventType
from oah.ports.store.messaging.message_traces import MessageTrace


@dataclass(frozen=True, slots=True)
class Hop:
    """One event in a message's timeline."""

    at: datetime
    hop: str
    data: Mapping[str, Any] = field(default_factory=dict)


def build_hops(trace: MessageTrace) -> list[Hop]:
    """Return all of a message's hops in chronological order."""
    found = [*_mailbox_hops(trace), *_agent_hops(trace), *_dead_letter_hops(trace)]
    return sorted(found, key=lambda hop: hop.at)


def _mailbox_hops(trace: MessageTrace) -> Iterator[Hop]:
    message, mailbox = trace.message, trace.mailbox
    if message is None:
        return
    address = None if mailbox is None else mailbox.address
    details = {
        "mailbox": address,
        "seq": message.seq or None,
        "priority": message.priority.label,
        "sender": message.sender,
    }
    yield Hop(message.sent_at, "sent", {**details, "size": message.size})
    if trace.due_at is not None:
        yield Hop(trace.due_at, "due", {"seq": message.seq or None})
    if message.expires_at is not None and trace.settled_at is None:
        yield Hop(message.expires_at, "expires", {})


def _agent_hops(trace: MessageTrace) -> Iterator[Hop]:
    """Yield the events of a message's delivery to an agent.

    Retention may have deleted some events. Those are rebuilt from the timestamps of the stored message.
    """
    for event in trace.events:
        data = {name: value for name, value in event.data.items() if name not in ("message_id", "seq")}
        yield Hop(event.at, event.type, {"session": event.session_id, "run": event.run_id, **data})
    agent = trace.for_agent
    if agent is None:
        return
    event_types = {event.type for event in trace.events}
    if EventType.MESSAGE_QUEUED.value not in event_types:
        yield Hop(agent.created_at, EventType.MESSAGE_QUEUED.value, {"session": agent.session_id, "mode": agent.mode})
    if agent.delivered_at is not None and EventType.MESSAGE_DELIVERED.value not in event_types:
        details = {"session": agent.session_id, "run": agent.run_id, "outcome": agent.outcome}
        yield Hop(agent.delivered_at, EventType.MESSAGE_DELIVERED.value, details)
    ended = f"message.{agent.state}"
    if agent.ended_at is not None and ended not in event_types:
        yield Hop(agent.ended_at, ended, {"session": agent.session_id, "reason": agent.reason})


def _dead_letter_hops(trace: MessageTrace) -> Iterator[Hop]:
    for letter in trace.letters:
        yield Hop(letter.last_at, "dead_letter", {"id": letter.id, "code": letter.code, "attempts": letter.attempts})
        if letter.redriven_at is not None:
            yield Hop(letter.redriven_at, "redriven", {"id": letter.id, "by": letter.redriven_by})
