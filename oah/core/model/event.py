"""Session events, numbered without gaps under the session's row lock."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Any

from oah.core.model.ids import RunId, SessionId


class EventType(StrEnum):
    """Event types in the public API."""

    RUN_QUEUED = "run.queued"
    RUN_STARTED = "run.started"
    RUN_OUTPUT = "run.output"
    RUN_WAITING_TOOL = "run.waiting_tool"
    RUN_RESUMED = "run.resumed"
    RUN_ANSWERED = "run.answered"
    """A rule answered the agent's question, so the run did not wait."""
    RUN_RECOVERED = "run.recovered"
    RUN_RELEASED = "run.released"
    RUN_COMPLETED = "run.completed"
    RUN_FAILED = "run.failed"
    RUN_CANCELLED = "run.cancelled"
    RUN_TIMED_OUT = "run.timed_out"
    RUN_QUARANTINED = "run.quarantined"
    RUN_RETRYING = "run.retrying"
    """An attempt failed and the run will be retried."""
    RUN_PROGRESS = "run.progress"
    RUN_STEP_STARTED = "run.step_started"
    """The agent started a tool or model call."""
    RUN_STEP_FINISHED = "run.step_finished"
    RUN_STEERED = "run.steered"
    RUN_VOIDED = "run.voided"
    RUN_AGENT = "run.agent"
    """An attempt's agent was started. The event says whether it resumed or started fresh, and why."""
    TERMINAL_ATTACHED = "terminal.attached"
    """A user attached to the terminal with write access."""
    TERMINAL_TAKEN_OVER = "terminal.taken_over"
    TERMINAL_DETACHED = "terminal.detached"
    HOOK_NOTICE = "hook.notice"
    DEAD_LETTER_ADDED = "dead_letter.added"
    DEAD_LETTER_EVICTED = "dead_letter.evicted"
    DEAD_LETTER_REDRIVEN = "dead_letter.redriven"
    DEAD_LETTER_PURGED = "dead_letter.purged"
    QUEUE_UPDATED = "queue.updated"
    MESSAGE_QUEUED = "message.queued"
    MESSAGE_DELIVERED = "message.delivered"
    """The message was typed into the agent. `outcome` says whether the terminal confirmed it."""
    MESSAGE_ACKED = "message.acked"
    MESSAGE_RETURNED = "message.returned"
    """Delivery failed and the message was requeued."""
    MESSAGE_EXPIRED = "message.expired"
    MESSAGE_DEAD = "message.dead"
    MESSAGE_FAILED = "message.failed"
    """Emitted on the sending session when its message expires or is dead-lettered."""
    MESSAGE_OVERDUE = "message.overdue"
    """The message is still undelivered although its recipient is ready."""
    WAKE_STOPPED = "wake.stopped"
    """Automatic wakes were disabled after repeated failures."""
    WAKE_RESUMED = "wake.resumed"

    @property
    def ends_run(self) -> bool:
        """Whether this event ends a run's event stream."""
        return self in (
            EventType.RUN_COMPLETED,
            EventType.RUN_FAILED,
            EventType.RUN_CANCELLED,
            EventType.RUN_TIMED_OUT,
        )


@dataclass(frozen=True, slots=True)
class Event:
    """A row of `run_events`. `number` is the sequence number within the session."""

    session_id: SessionId
    number: int
    run_id: RunId | None
    attempt: int
    type: str
    data: Mapping[str, Any]
    at: datetime
