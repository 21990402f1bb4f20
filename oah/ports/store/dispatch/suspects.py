"""Store interface for the evidence about suspects. See `oah.core.policy.recovery.suspects`."""

from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Protocol

from oah.core.model.ids import RunId, SessionId, WorkerId, WorkspaceId
from oah.core.policy.recovery.suspects import IdleLoss, LostRun


class SuspectStore(Protocol):
    """Reads the runs that have lost a worker, and clears suspects. Only a recovery makes one."""

    def list_unfinished_lost_runs(self) -> list[LostRun]:
        """Return the unfinished runs that have used a recovery attempt."""
        ...

    def list_ended_lost_runs(self, since: datetime) -> list[LostRun]:
        """Return the runs that have used a recovery attempt, and have ended since that time."""
        ...

    def record_idle_losses(self, silences: Mapping[WorkerId, timedelta]) -> None:
        """Record in the audit log that workers without runs have been silent for these times."""
        ...

    def list_idle_losses(self, since: datetime) -> list[IdleLoss]:
        """Return the losses of idle workers that were recorded since that time."""
        ...

    def list_released_sessions(self) -> list[SessionId]:
        """Return the sessions with a queued run that was recovered, and has all its attempts, as after a release."""
        ...

    def clear_suspects(self, found: Mapping[RunId, LostRun]) -> list[RunId]:
        """Clear these suspects, except those that were lost again since they were read. Return the cleared ones."""
        ...

    def release_suspects(self, workspace_id: WorkspaceId | None, pool: str | None, *, by: str) -> int:
        """Clear all suspects of a workspace and a pool, and give their recovery attempts back. None means any.

        Returns their number.
        """
        ...
