"""Store interface for explaining why runs are waiting and for finding stuck work."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Protocol

from oah.core.model.dispatch.breaker import Breaker
from oah.core.model.dispatch.group import Pause
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import RunId, SessionId, WorkerId, WorkspaceId
from oah.core.model.record import record
from oah.core.model.scaling.pods import NewWorkers
from oah.core.model.sessions.session import HoldReason
from oah.core.model.storage.home import SessionHome
from oah.core.policy.monitoring.wait_reasons import BlockingRun, CapUsage
from oah.core.policy.runs.predecessors import Obstacle


@record
class WaitDetails:
    """State that can delay a queued run: its session, the runs ahead of it, and applicable caps and pauses."""

    lane: Lane
    deferred: bool
    due_at: datetime | None
    retried: bool
    failed_attempts: int
    suspect: bool
    cleared: bool
    holds: Mapping[HoldReason, datetime | None]
    before: BlockingRun | None
    predecessor: Obstacle | None = None
    caps: tuple[CapUsage, ...] = ()
    """The workspace, profile and global caps that apply."""
    pause: Pause | None = None
    """The broadest pause that applies to the run."""
    over_budget_until: datetime | None = None
    subagent: bool = False
    home: SessionHome | None = None
    warm_worker: WorkerId | None = None
    """The worker that has the session's warm agent. No other can claim the session."""
    new_workers: NewWorkers | None = None
    breaker: Breaker | None = None
    worker_breakers: tuple[Breaker, ...] = ()
    """The open breakers of the workers that keep failing this workspace's runs of the lane."""
    workspace_id: WorkspaceId | None = None


@dataclass(frozen=True, slots=True)
class ProviderWait:
    """A wait for a rate limit. `message` is the provider's, and is empty if another run's request was refused."""

    until: datetime
    message: str


@dataclass(frozen=True, slots=True)
class StuckItem:
    """A run or session that has made no progress for `age`."""

    session_id: SessionId
    run_id: RunId | None
    worker_id: WorkerId | None
    age: timedelta


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """Stuck work by category. Each list is bounded and sorted oldest first."""

    silent: tuple[StuckItem, ...] = ()
    """Owners without a liveness mark for over one lease period, which recovery should have handled."""
    unheeded: tuple[StuckItem, ...] = ()
    """Runs still active after a stop request for longer than signal escalation takes."""
    unkillable: tuple[StuckItem, ...] = ()
    """Sessions held because one of their processes could not be killed."""
    waiting: tuple[StuckItem, ...] = ()
    """Eligible runs that have waited beyond the threshold, among the 10,000 oldest queued runs."""
    undelivered: tuple[StuckItem, ...] = ()
    """Sessions with a message queued beyond the threshold, whose agent is ready or blocked only by failed wakes."""
    truncated: frozenset[str] = field(default_factory=frozenset)
    """Names of the lists that were truncated."""


class WaitReasonStore(Protocol):
    """Read-only, indexed diagnostic queries."""

    def get_wait_details(self, runs: Sequence[RunId]) -> dict[RunId, WaitDetails]:
        """Return wait details for the given runs that are queued. Uses three statements, or four if caps exist."""
        ...

    def get_provider_waits(self, runs: Sequence[RunId]) -> dict[RunId, ProviderWait]:
        """Return the wait of each given run whose current attempt waits for a provider's rate limit."""
        ...

    def find_stuck(
        self,
        workspace_id: WorkspaceId | None,
        *,
        lease: timedelta,
        unheeded_for: timedelta,
        waiting_for: timedelta,
        limit: int,
    ) -> Diagnosis:
        """Find stuck work in one workspace, or in all if `workspace_id` is None."""
        ...
