"""Define the storage interfaces of the event bus. Every participant has its own outbox and inbox."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

from oah.bus.frames import Signer, sign_frame, signer_of
from oah.core.model.messaging.bus import Envelope, InboxState, ProgressState
from oah.errors import OahError


class Outgoing(NamedTuple):
    """A message to add to an outbox. It expires if it is still unsent at `deadline`."""

    stream: str
    envelope: Envelope
    frame: bytes
    deadline: int | None = None


class ClaimedBatch(NamedTuple):
    """Outbox rows leased under one fencing token, in sending order."""

    token: str
    rows: Sequence[int]
    frames: Sequence[bytes]

    def sign(self, signer: Signer | None) -> list[bytes]:
        """Return the frames, signed with the sender's current key."""
        signer_id = signer.id if signer else None
        return [frame if signer_of(frame) == signer_id else sign_frame(frame, signer) for frame in self.frames]


class Arrival(NamedTuple):
    """A delivered frame and the effects of its first delivery. `envelope` is None for a malformed frame."""

    frame: bytes
    position: int
    envelope: Envelope | None
    state: InboxState
    workspace: str = ""
    error: OahError | None = None
    poison: bool = False
    """The frame is untrusted. It is identified by its bytes, so that it cannot suppress a genuine message."""
    outgoing: Outgoing | None = None
    open: bool = False
    """The row has work left, and retention must keep it."""
    target: str | None = None
    deadline: int | None = None
    closes: int | None = None
    """The inbox row of the request that this message answers."""


class InboxMessage(NamedTuple):
    """An inbox row. `target` is a runtime's address in the relay, and a run id in the built-in runtime."""

    row: int
    workspace: str
    envelope: Envelope
    target: str | None = None
    attempts: int = 0
    token: str | None = None

    @property
    def key(self) -> tuple[str, str]:
        """The workspace and correlation id, which all messages of one request share."""
        return self.workspace, self.envelope.correlation_id


class Completion(NamedTuple):
    """The final state of an inbox row, with the response to send."""

    message: InboxMessage
    outgoing: Outgoing | None = None
    error: OahError | None = None


class RouteKey(NamedTuple):
    """Identifies the session that serves a route."""

    workspace: str
    capability: str
    route: str


class EndedRun(NamedTuple):
    """The outcome of a request's run. `status` is None if retention has already deleted the run."""

    request: InboxMessage
    status: str | None
    output: str
    truncated: bool
    error_code: str | None
    error_message: str | None


class RequestProgress(NamedTuple):
    """The state of a request, and its run if it has one."""

    state: ProgressState
    run_id: str | None = None


@dataclass(frozen=True, slots=True)
class BusStatus:
    """Message counts by state, and the age of the oldest message that its receiver has not read."""

    outbox: dict[str, int]
    inbox: dict[str, int]
    open_requests: int
    undelivered: int
    oldest_undelivered_seconds: float


@dataclass(frozen=True, slots=True)
class TraceStep:
    """One outbox or inbox row of a request."""

    at: datetime
    role: str
    box: str
    kind: str
    state: str
    message_id: str
    request_id: str
    trace_id: str
    workspace_id: str | None
    target: str | None
    attempts: int
    duplicates: int
    error_code: str | None
    error_message: str | None
