"""Store interface for exact statistics on active and recovered runs."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Protocol

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import SessionId, WorkspaceId
from oah.core.model.runs.run import RecoveryState


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryStats:
    """Statistics on the most recent recovery of each stored run."""

    counts: Mapping[RecoveryState, int]
    reasons: Mapping[str, int]
    """Run counts by recovery reason, across all states."""
    oldest_quarantined_at: datetime | None
    newest_quarantined_at: datetime | None
    newest_recovered_at: datetime | None


@dataclass(frozen=True, slots=True)
class LaneRunCounts:
    """Counts of active runs in one lane, across all workers."""

    running: int = 0
    """Runs that hold a slot."""
    waiting: int = 0
    """Runs waiting for an answer. They hold no slot."""
    hostless: int = 0
    """The waiting runs that sleep and can wake on any host, so that they need no worker."""
    owes_hooks: bool = False
    """Whether a run has ended in its sleep, and needs a worker for its hooks."""


class RunStatsStore(Protocol):
    """Aggregate queries for monitoring and autoscaling."""

    def count_queued_runs(self) -> int:
        """Count all queued runs, including deferred ones. The cost does not depend on their number."""
        ...

    def count_runs_by_lane(self) -> Mapping[Lane, LaneRunCounts]:
        """Count active runs by lane, omitting empty lanes. The cost does not depend on the backlog."""
        ...

    def filter_existing_sessions(self, sessions: Sequence[SessionId]) -> set[SessionId]:
        """Return the given session IDs that exist."""
        ...

    def recovery_stats(self, workspace_id: WorkspaceId | None) -> RecoveryStats:
        """Return recovery statistics for one workspace, or all if None. Scans the recovered runs once."""
        ...
