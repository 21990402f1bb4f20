"""Session events, numbered without gaps under the session's row lock."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Any

from oah.core.model.ids import RunId, SessionId


class EventType(StrEnum):
    """Event types in the public API."""

    RUN_QUEUED = "run.queued"
    """A run was accepted or requeued."""
    RUN_STARTED = "run.started"
    """A worker started an attempt."""
    RUN_OUTPUT = "run.output"
    """The agent produced text."""
    RUN_WAITING_TOOL = "run.waiting_tool"
    """The run waits for an answer, a tool or other runs."""
    RUN_RESUMED = "run.resumed"
    """The run's wait ended."""
    RUN_ANSWERED = "run.answered"
    """A rule answered the agent's question, so the run did not wait."""
    RUN_RECOVERED = "run.recovered"
    """The run lost its worker and was queued again."""
    RUN_RELEASED = "run.released"
    """The worker returned the run to the queue, for example during a drain."""
    RUN_MOVED = "run.moved"
    """A rewind moved the queued run to another session. The run's stream continues with that session's numbers."""
    RUN_COMPLETED = "run.completed"
    """The run succeeded."""
    RUN_FAILED = "run.failed"
    """The run failed and will not be retried."""
    RUN_CANCELLED = "run.cancelled"
    """The run was cancelled."""
    RUN_TIMED_OUT = "run.timed_out"
    """The run exceeded a time limit."""
    RUN_QUARANTINED = "run.quarantined"
    """Recovery stopped, and the run needs an operator."""
    RUN_RETRYING = "run.retrying"
    """An attempt failed and the run will be retried."""
    RUN_PROGRESS = "run.progress"
    """The run reported its progress."""
    RUN_STEP_STARTED = "run.step_started"
    """The agent started a tool or model call. Its `input` can be incomplete; the stored step gets the rest later.
    A step that is reported through the API has no events.
    """
    RUN_STEP_FINISHED = "run.step_finished"
    """A tool or model call ended."""
    RUN_STEERED = "run.steered"
    """Text was sent to the active turn."""
    RUN_VOIDED = "run.voided"
    """A rollback discarded the run."""
    RUN_FILES = "run.files"
    """The session's files differ from those that its last run left. `warnings` says how."""
    RUN_AGENT = "run.agent"
    """An attempt's agent was started. The event says whether it resumed or started fresh, and why."""
    PULL_REQUEST_OPENED = "pull_request.opened"
    """The run opened a pull request, whose address is `url`."""
    TERMINAL_ATTACHED = "terminal.attached"
    """A user attached to the terminal with write access."""
    TERMINAL_TAKEN_OVER = "terminal.taken_over"
    """Another user took over write access."""
    TERMINAL_DETACHED = "terminal.detached"
    """The user with write access left."""
    HOOK_NOTICE = "hook.notice"
    """A hook failed or reported a message."""
    DEAD_LETTER_ADDED = "dead_letter.added"
    """A dead letter was stored."""
    DEAD_LETTER_EVICTED = "dead_letter.evicted"
    """A dead letter was dropped to make room."""
    DEAD_LETTER_REDRIVEN = "dead_letter.redriven"
    """A dead letter was queued again."""
    DEAD_LETTER_PURGED = "dead_letter.purged"
    """A dead letter was deleted."""
    QUEUE_UPDATED = "queue.updated"
    """Reserved. OAH does not emit this type."""
    MESSAGE_QUEUED = "message.queued"
    """A message to the agent was stored."""
    MESSAGE_DELIVERED = "message.delivered"
    """The message was typed into the agent. `outcome` says whether the terminal confirmed it."""
    MESSAGE_ACKED = "message.acked"
    """The message's turn ended, or the agent acknowledged it."""
    MESSAGE_RETURNED = "message.returned"
    """Delivery failed and the message was requeued."""
    MESSAGE_EXPIRED = "message.expired"
    """The message outlived its time to live."""
    MESSAGE_DEAD = "message.dead"
    """The message could not be delivered."""
    MESSAGE_FAILED = "message.failed"
    """Emitted on the sending session when its message expires or is dead-lettered."""
    MESSAGE_OVERDUE = "message.overdue"
    """The message is still undelivered although its recipient is ready."""
    WAKE_STOPPED = "wake.stopped"
    """Automatic wakes were disabled after repeated failures."""
    WAKE_RESUMED = "wake.resumed"
    """Automatic wakes were enabled again."""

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

    @property
    def restarts_run(self) -> bool:
        """Whether a run's text so far is void, because it returns to the queue or corrects its reply.

        A woken run continues at its question.
        """
        if self.type == EventType.RUN_OUTPUT:
            return "restarts" in self.data
        if self.type == EventType.RUN_RELEASED:
            return self.data.get("reason") != "woken"
        return self.type == EventType.RUN_QUEUED and self.attempt > 0
