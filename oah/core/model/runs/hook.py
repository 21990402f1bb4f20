"""Hooks: commands and HTTP calls that a worker makes around the runs it executes."""

from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import RunError, RunStatus


class HookTrigger(StrEnum):
    """Points in a run's lifecycle that trigger hooks."""

    BEFORE_RUN = "before_run"
    """Before an attempt's agent starts. The attempt waits for the hook, up to the hook's timeout."""
    AFTER_RUN = "after_run"
    """After each attempt."""
    ON_CANCEL = "on_cancel"
    """An active run was asked to stop; its agent may still be working."""
    ON_COMPLETED = "on_completed"
    ON_FAILED = "on_failed"
    ON_CANCELLED = "on_cancelled"
    ON_TIMED_OUT = "on_timed_out"

    @classmethod
    def for_status(cls, status: RunStatus) -> HookTrigger | None:
        """Return the trigger for a terminal status, or None for any other status."""
        return cls(f"on_{status.value}") if status.terminal else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Hook:
    """A hook with either a `command` (run without a shell) or a `url` (sent a JSON POST request)."""

    name: str
    when: frozenset[HookTrigger]
    command: tuple[str, ...] = ()
    url: str | None = None
    timeout: timedelta = timedelta(seconds=10)


@dataclass(frozen=True, slots=True, kw_only=True)
class HookSubject:
    """The attempt for which a hook is called."""

    run_id: RunId
    attempt: int
    session_id: SessionId
    workspace_id: WorkspaceId
    lane: Lane


@dataclass(frozen=True, slots=True, kw_only=True)
class OwedHooks:
    """The data for the final hook calls that are still due for an ended run.

    The run ended while it waited for an answer without a process, so it had no worker to call the hooks. `stop_reason`
    is None if the run's deadline ended it.
    """

    subject: HookSubject
    status: RunStatus
    error: RunError | None
    stopped_by: str
    stop_reason: str | None
