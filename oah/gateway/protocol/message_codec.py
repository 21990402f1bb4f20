"""Convert NATS publishes to mailbox messages, and build the headers for delivery."""

from datetime import timedelta

from oah.core.model.ids import WorkspaceId
from oah.core.model.messaging.mailbox import SESSION_PREFIX
from oah.core.model.messaging.message import Message, MessageMode, Priority, Sender, parse_priority
from oah.core.parsing.timestamps import format_utc
from oah.errors import InvalidRequest
from oah.gateway.protocol import headers
from oah.gateway.protocol.commands import Publish
from oah.gateway.protocol.subjects import RequestSubject
from oah.ports.store.messaging.mailboxes import AgentDeliveryOptions, OutgoingMessage

MAX_DURATION_SECONDS = 10**9


def decode_publish(
    request_subject: RequestSubject,
    command: Publish,
    *,
    workspace_id: WorkspaceId,
    sender: str,
    agent: Sender | None = None,
) -> OutgoingMessage:
    """Convert a publish to an outgoing message.

    A priority in the subject overrides the header. `agent` identifies the sending run, if any.

    Raises:
        InvalidRequest: If a priority, TTL or delay header is invalid.
    """
    pairs = headers.parse_headers(command.headers) if command.headers else []
    priority = request_subject.priority
    if priority is None:
        priority_name = headers.get_header(pairs, headers.PRIORITY)
        priority = Priority.NORMAL if priority_name is None else parse_priority(priority_name)
    tags = headers.get_header(pairs, headers.TAGS)
    to_agent = request_subject.address.startswith(SESSION_PREFIX)
    return OutgoingMessage(
        workspace_id=workspace_id,
        address=request_subject.address,
        payload=command.payload,
        priority=priority,
        headers=headers.extract_user_headers(command.headers) if command.headers else b"",
        sender=sender,
        dedup_key=headers.get_header(pairs, headers.DEDUP),
        key=headers.get_header(pairs, headers.KEY),
        tags=tuple(filter(None, (tag.strip() for tag in tags.split(",")))) if tags else (),
        ttl=_parse_duration(headers.get_header(pairs, headers.TTL), headers.TTL),
        delay=_parse_duration(headers.get_header(pairs, headers.DELAY), headers.DELAY),
        for_agent=AgentDeliveryOptions(mode=MessageMode.WAIT, sender=agent) if agent is not None and to_agent else None,
    )


def _parse_duration(text: str | None, name: str) -> timedelta | None:
    """Parse a header value in seconds. Zero counts as unset."""
    if text is None:
        return None
    try:
        seconds = float(text)
    except ValueError:
        seconds = -1.0
    if not 0 <= seconds <= MAX_DURATION_SECONDS:
        raise InvalidRequest(f"header {name}: '{text}' is not a valid number of seconds")
    return timedelta(seconds=seconds) if seconds else None


def build_delivery_headers(message: Message, *, attempt: int = 1) -> bytes:
    """Build the header block for a delivery: the gateway's headers, then the sender's."""
    reserved = [
        (headers.MSG_ID, str(message.seq)),
        (headers.PRIORITY, message.priority.label),
        (headers.TIME, format_utc(message.sent_at, "milliseconds")),
    ]
    if attempt > 1:
        reserved.append((headers.ATTEMPT, str(attempt)))
    return headers.build_header_block(headers.sanitize_header_lines(message.headers), reserved)
