"""Response documents for the event bus."""

from typing import Annotated, Literal, TypedDict

from oah.core.documents.scalars import Timestamp


class BusStatus(TypedDict):
    """Message counts of the relay and the built-in runtime."""

    outbox: Annotated[dict[str, int], "Counts of PENDING, DISPATCHING, ACKED, RETRY_SCHEDULED, DLQ and EXPIRED."]
    inbox: Annotated[dict[str, int], "Counts of RECEIVED, CONSUMED, DUPLICATE_SUPPRESSED and REJECTED."]
    open_requests: Annotated[int, "Accepted requests that have no response yet."]
    undelivered: Annotated[int, "Messages that their receiver has not read, excluding the DLQ."]
    oldest_undelivered_seconds: Annotated[float, "Age of the oldest undelivered message, or 0."]


class BusTraceStep(TypedDict):
    """One outbox or inbox row of a bus request."""

    at: Annotated[Timestamp, "Time at which the row was created."]
    role: Annotated[Literal["relay", "runtime"], "Participant that owns the row."]
    box: Annotated[Literal["inbox", "outbox"], "Whether the message was received or sent."]
    kind: Annotated[Literal["request", "cancel", "response", "register", "progress", "poison"], "Kind of message."]
    state: Annotated[str, "Outbox or inbox state."]
    message_id: Annotated[str, "ID of the message on this hop."]
    request_id: Annotated[str, "ID of the request."]
    trace_id: Annotated[str, "W3C trace ID."]
    workspace_id: Annotated[str | None, "ID of the workspace, or null if the sender is unknown."]
    target: Annotated[str | None, "Stream, runtime address or run ID to which the message went."]
    attempts: Annotated[int, "Number of publish attempts."]
    duplicates: Annotated[int, "Number of suppressed deliveries."]
    error_code: Annotated[str | None, "Code of the latest failure, rejection or deferral."]
    error_message: Annotated[str | None, "Explanation of the error."]


class BusRedrive(TypedDict):
    """The result of a bus redrive."""

    redriven: Annotated[int, "Number of messages that will be sent again."]
