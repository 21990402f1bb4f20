"""Define the event bus envelope, the outbox and inbox states, and the stream names."""

from datetime import UTC, datetime, timedelta
from enum import StrEnum
from typing import Any, NamedTuple

ENVELOPE_VERSION = 1
MAX_PAYLOAD_BYTES = 128 * 1024
"""Even if JSON escapes every byte, an envelope stays below the 1 MiB message limit of NATS."""
BATCH_SIZE = 500

REQUEST_STREAM = "req"
RESPONSE_STREAM = "resp_in"
AGENTS = "agents"
"""Address of the built-in runtime, which turns requests into runs."""
RELAY = "relay"
ROUTE_LABEL = "bus.route"
"""The label of a session that names its route."""
ERASED = "erased"
"""The error code of a request whose session was erased, and the placeholder for its route."""
OUTAGE_CODES = ("bus_unavailable", "backpressure", "bus_forbidden")
"""Error codes that describe the broker and not the message."""
QUARANTINE_PATIENCE = timedelta(hours=24)
"""How long a request without a deadline waits for the requeue of its quarantined run."""
REQUEST_ID_KEY = "bus_request_id"
"""The key in a run's metadata that names its request."""

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def to_microseconds(timestamp: datetime) -> int:
    """Convert an aware datetime to an envelope timestamp."""
    return (timestamp - _EPOCH) // timedelta(microseconds=1)


def from_microseconds(timestamp: int) -> datetime:
    """Convert an envelope timestamp to an aware datetime."""
    return _EPOCH + timedelta(microseconds=timestamp)


def delivery_stream(address: str) -> str:
    """Return the stream from which a runtime reads requests."""
    return f"deliver.{address}"


def reply_stream(address: str) -> str:
    """Return the stream from which a caller reads responses."""
    return f"resp_out.{address}"


class MessageKind(StrEnum):
    """The purpose of a message. A correlation id has at most one message of each kind."""

    REQUEST = "request"
    CANCEL = "cancel"
    RESPONSE = "response"
    REGISTER = "register"
    PROGRESS = "progress"
    """A caller's question about a request, or the relay's answer. Each replaces the one before it."""


class OutboxState(StrEnum):
    """The state of a message that a participant sends."""

    PENDING = "PENDING"
    DISPATCHING = "DISPATCHING"
    ACKED = "ACKED"
    RETRY_SCHEDULED = "RETRY_SCHEDULED"
    DLQ = "DLQ"
    EXPIRED = "EXPIRED"


class InboxState(StrEnum):
    """The state of a delivery. A suppressed duplicate is counted on the row of the first delivery."""

    RECEIVED = "RECEIVED"
    CONSUMED = "CONSUMED"
    DUPLICATE_SUPPRESSED = "DUPLICATE_SUPPRESSED"
    REJECTED = "REJECTED"


class ResponseStatus(StrEnum):
    """The outcome of a request. The first four values are the final statuses of a run."""

    COMPLETED = "completed"
    FAILED = "failed"
    CANCELLED = "cancelled"
    TIMED_OUT = "timed_out"
    EXPIRED = "expired"
    REJECTED = "rejected"
    DEAD_LETTERED = "dead_lettered"
    ERASED = "erased"


class ProgressState(StrEnum):
    """How far a request has come."""

    QUEUED = "queued"
    RUNNING = "running"
    WAITING = "waiting"
    """Its run waits for an answer, such as an approval."""
    QUARANTINED = "quarantined"
    FORWARDED = "forwarded"
    """It was passed to a Python runtime, which reports no progress."""
    FINISHED = "finished"
    """Its response has arrived, or is on its way."""


class Envelope(NamedTuple):
    """One message. Timestamps are microseconds since the Unix epoch.

    `source` is the address of the caller or runtime that created the message. `correlation_id` is the request's id.
    """

    id: str
    kind: MessageKind
    correlation_id: str
    trace_id: str
    idempotency_key: str
    route: str
    capability: str
    source: str
    created_at: int
    payload: str = ""
    workspace: str | None = None
    deadline: int | None = None
    status: ResponseStatus | None = None
    run_id: str | None = None
    error_code: str | None = None
    error_message: str | None = None
    truncated: bool = False
    version: int = ENVELOPE_VERSION
    session: dict[str, Any] | None = None
    """Fields of the session that a request to an agent opens."""
    run: dict[str, Any] | None = None
    """Fields of the run that a request to an agent starts."""
    after: str | None = None
    """The previous unanswered request of the route. A receiver that does not have it ignores this request."""
    refused_signer: str | None = None
    """In a rejection, the revoked or expired key that signed the request. Another key may sign it again."""
    actor: str | None = None
    """The actor of the sender's API key. Only the relay sets it, and only for the built-in runtime."""

    def has_same_content(self, other: Envelope) -> bool:
        """Return whether both requests ask for the same work."""
        names = ("route", "capability", "payload", "session", "run")
        return all(getattr(self, name) == getattr(other, name) for name in names)

    def is_expired(self, now: int) -> bool:
        """Return whether the deadline has passed."""
        return self.deadline is not None and self.deadline <= now

    def second_hop(self, workspace: str | None, actor: str | None = None) -> Envelope:
        """Return the copy that the relay forwards. Every relay derives the same id."""
        return self._replace(id=f"{self.correlation_id}.{self.kind}.relayed", workspace=workspace, actor=actor)
