"""Response documents for mailboxes and for messages to agents."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from oah.core.documents.scalars import Timestamp


class Mailbox(TypedDict):
    """A named, durable list of messages."""

    id: Annotated[str, "ID, which changes if the address is reused."]
    address: Annotated[str, "Address of the mailbox."]
    workspace_id: Annotated[str, "ID of the workspace."]
    session_id: Annotated[str | None, "Session that owns the mailbox."]
    public: Annotated[bool, "Whether the mailbox is listed."]
    description: Annotated[str, "Purpose of the mailbox."]
    ttl_seconds: Annotated[float | None, "Lifetime of the mailbox."]
    created_at: Annotated[Timestamp, "Creation time."]
    expires_at: Annotated[Timestamp | None, "Expiry time; null if never."]
    auto_ack: Annotated[bool, "Whether writing a message to a NATS queue subscriber acknowledges it."]
    max_messages: Annotated[int, "Capacity in messages."]
    messages: Annotated[int, "Most recently recorded message count."]
    last_seq: Annotated[int, "Highest sequence number so far."]
    counted_at: NotRequired[Annotated[Timestamp, "When one mailbox was read. A purge or deletion can stop there."]]


class CreatedMailbox(Mailbox):
    """The result of creating a mailbox."""

    new: Annotated[bool, "False if the mailbox already existed."]


class Deletion(TypedDict):
    """The result of deleting a mailbox or message."""

    address: Annotated[str, "Address of the mailbox."]
    seq: NotRequired[Annotated[int, "Sequence number of the message."]]
    deleted: Annotated[bool, "Whether it existed."]


class MailboxPurge(TypedDict):
    """The result of emptying a mailbox."""

    address: Annotated[str, "Address of the mailbox."]
    deleted: Annotated[int, "Number of messages deleted."]


class SendReceipt(TypedDict):
    """The result of sending a message."""

    id: Annotated[str, "ID of the message."]
    address: Annotated[str, "Address of the mailbox."]
    seq: Annotated[int | None, "Sequence number; null while the message is delayed."]
    duplicate: Annotated[bool, "Whether an earlier request had the same idempotency key."]
    session_id: Annotated[str | None, "Session that owns the mailbox."]


class MessageSummary(TypedDict):
    """A mailbox message without its payload."""

    id: Annotated[str, "ID of the message."]
    seq: Annotated[int, "Sequence number within the mailbox."]
    priority: Annotated[Literal["normal", "urgent", "critical"], "Delivery priority."]
    sent_at: Annotated[Timestamp, "When the message was sent."]
    expires_at: Annotated[Timestamp | None, "Expiry time; null if never."]
    size: Annotated[int, "Size in bytes."]
    sender: Annotated[str | None, "Actor that sent the message."]
    key: Annotated[str | None, "A newer message with this key replaces this one."]
    tags: Annotated[list[str], "Tags to filter by."]
    headers: Annotated[dict[str, list[str]], "Message headers."]


class EncodedMessage(MessageSummary):
    """A mailbox message with exactly one of the two payload fields."""

    payload: NotRequired[Annotated[str, "The payload, if it is valid UTF-8."]]
    payload_base64: NotRequired[Annotated[str, "Any other payload, as base64."]]


class Lease(TypedDict):
    """A queue group member's claim on a message."""

    lease_id: Annotated[str, "ID with which to acknowledge the message."]
    attempt: Annotated[int, "Number of deliveries to the group."]


class EncodedLeasedMessage(EncodedMessage, Lease):
    """A message leased to a member of a queue group."""


class ReceivedMessages(TypedDict):
    """The result of a receive."""

    items: Annotated[list[EncodedLeasedMessage], "The leased messages."]
    group: Annotated[str, "Name of the queue group."]
    lease_seconds: Annotated[float, "Duration of the leases."]


class LeaseExtension(TypedDict):
    """The result of renewing leases."""

    extended: Annotated[int, "Number of leases renewed."]
    lease_seconds: Annotated[float, "New duration of the leases."]


class LeaseSettlement(TypedDict):
    """The result of ending a lease."""

    lease_id: Annotated[str, "ID of the lease."]
    address: Annotated[str, "Address of the mailbox."]
    settled: Annotated[Literal["ack", "nack"], "Whether the message was acknowledged or returned."]


class Hop(TypedDict):
    """One stage of a message's delivery."""

    at: Annotated[Timestamp | None, "When it happened."]
    hop: Annotated[str, "Name of the stage."]
    data: Annotated[dict[str, Any], "Details of the stage."]


class GroupDelivery(TypedDict):
    """A message's state in a queue group."""

    group: Annotated[str, "Name of the queue group."]
    state: Annotated[str, "`ahead`, `held`, `given_back` or `done`."]
    attempts: Annotated[int, "Number of deliveries."]
    until: Annotated[Timestamp | None, "End of the lease or delay."]


class MessageTrace(TypedDict):
    """The delivery history of a message."""

    id: Annotated[str, "ID of the message."]
    mailbox: Annotated[str | None, "Address of the mailbox."]
    session_id: Annotated[str | None, "Recipient of a message to an agent."]
    state: Annotated[str | None, "State of a message to an agent."]
    message: Annotated[MessageSummary | None, "The message, while it is stored."]
    hops: Annotated[list[Hop], "Stages in time order."]
    groups: Annotated[list[GroupDelivery], "State in each queue group."]


class Sender(TypedDict):
    """The origin of a message to an agent."""

    by: Annotated[str, "Actor that sent the message."]
    session_id: Annotated[str | None, "Session of the sending agent."]
    run_id: Annotated[str | None, "Run of the sending agent."]
    name: NotRequired[Annotated[str, "Between a lead and its children: `lead`, a child's name, or `OAH`."]]


class AgentMessage(TypedDict):
    """A message to a session's agent, without its text."""

    id: Annotated[str, "ID of the message."]
    session_id: Annotated[str, "ID of the session."]
    seq: Annotated[int | None, "Sequence number; null while the message is delayed."]
    mode: Annotated[Literal["wait", "steer", "run"], "Delivery between turns, into a turn or as a run."]
    state: Annotated[Literal["queued", "delivered", "acked", "expired", "dead"], "Current state."]
    outcome: Annotated[str | None, "`confirmed`, `unverified` or `failed`."]
    delivery_id: Annotated[str | None, "ID of the latest delivery attempt."]
    attempts: Annotated[int, "Number of delivery attempts."]
    redelivered: Annotated[bool, "Whether the agent may have seen it before."]
    reason: Annotated[str | None, "Explanation of the state."]
    sender: Annotated[Sender, "Origin of the message."]
    run_id: Annotated[str | None, "Run that delivered the message."]
    callback: Annotated[str | None, "Webhook notified of state changes."]
    created_at: Annotated[Timestamp, "Creation time."]
    delivered_at: Annotated[Timestamp | None, "Time of delivery."]
    expires_at: Annotated[Timestamp | None, "Expiry time; null if never."]
    ended_at: Annotated[Timestamp | None, "End time; null until then."]


class SentAgentMessage(AgentMessage):
    """The result of sending a message to an agent."""

    wake_run_id: Annotated[str | None, "Run that was submitted to deliver it."]


class AgentMessageDetail(AgentMessage):
    """A message to an agent, with its text."""

    text: Annotated[str, "Message text."]
    priority: Annotated[Literal["normal", "urgent", "critical"], "Delivery priority."]


class MessageCursors(TypedDict):
    """The delivery progress of a session's messages."""

    received: Annotated[int, "Sequence number up to which messages were delivered."]
    acked: Annotated[int, "Sequence number up to which messages were acknowledged."]
    last: Annotated[int, "Highest sequence number."]


class AgentMessagePage(TypedDict):
    """One page of a session's messages."""

    items: Annotated[list[AgentMessage], "Messages, newest first."]
    next_cursor: Annotated[str | None, "Cursor of the next page; null on the last."]
    cursors: Annotated[MessageCursors, "Delivery progress."]


class WakeResult(TypedDict):
    """The result of a wake request."""

    session_id: Annotated[str, "ID of the session."]
    mode: Annotated[Literal["eager", "lazy"], "The session's wake mode."]
    waiting: Annotated[int, "Number of pending messages."]
    run_id: Annotated[str | None, "Run that will deliver them."]
    why_not: Annotated[str | None, "Why no run was submitted."]
