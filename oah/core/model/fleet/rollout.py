"""Rollouts, which drain and restart a pool's workers one batch at a time."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from enum import StrEnum

from oah.core.model.fleet.drain import DrainOptions
from oah.core.model.ids import WorkerId


class RolloutState(StrEnum):
    """State of a rollout. Every state except `running` is final."""

    RUNNING = "running"
    COMPLETED = "completed"
    FAILED = "failed"
    """A worker did not exit, or its successor was not healthy in time. The remaining workers were not restarted."""
    ABORTED = "aborted"
    """An operator aborted the rollout."""

    @property
    def is_active(self) -> bool:
        """Whether the rollout is still running."""
        return self is RolloutState.RUNNING


class Stage(StrEnum):
    """A worker's progress through a rollout: pending, draining, starting, settling, done."""

    PENDING = "pending"
    DRAINING = "draining"
    """The worker is finishing its runs before it exits."""
    STARTING = "starting"
    """The worker has exited and has no healthy successor yet."""
    SETTLING = "settling"
    """The successor is serving and must stay healthy for the settle period."""
    DONE = "done"
    SKIPPED = "skipped"
    """There was nothing to restart; ``reason`` says why."""
    FAILED = "failed"
    RELEASED = "released"
    """The drain was cancelled because the rollout ended."""

    @property
    def in_progress(self) -> bool:
        """Whether the rollout has started on this worker and not yet finished with it."""
        return self in (Stage.DRAINING, Stage.STARTING, Stage.SETTLING)


@dataclass(frozen=True, slots=True)
class Member:
    """A worker included in a rollout. Its successor is the next worker with the same name and host."""

    worker_id: WorkerId
    name: str
    host: str
    version: str
    profiles: tuple[str, ...]
    cordoned: bool = False
    """Whether the worker had a non-persistent cordon, which is restored if its drain is cancelled."""
    stage: Stage = Stage.PENDING
    since: datetime | None = None
    """When the worker entered its current stage."""
    told_at: datetime | None = None
    """When the last drain command was sent. While pending, when an unrelated drain was first observed."""
    gone_at: datetime | None = None
    """When the worker was first found missing. The successor's health timeout starts here."""
    successor: WorkerId | None = None
    successor_version: str | None = None
    reason: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RolloutRules:
    """Options of a rollout. If `version` is set, successors must report that version."""

    batch: int = 1
    drain: DrainOptions = field(default_factory=DrainOptions)
    settle: timedelta = timedelta(seconds=5)
    """How long a successor must serve before it counts as healthy."""
    health: timedelta = timedelta(seconds=120)
    """Maximum wait for a healthy successor."""
    version: str | None = None


@dataclass(frozen=True, slots=True)
class Rollout:
    """A row of `rollouts`. `revision` is used for compare-and-set updates."""

    id: str
    pool: str
    rules: RolloutRules
    members: tuple[Member, ...]
    created_by: str
    created_at: datetime
    updated_at: datetime
    state: RolloutState = RolloutState.RUNNING
    reason: str | None = None
    """The operator's reason for the rollout."""
    error: str | None = None
    """Why it failed, or was aborted."""
    ended_at: datetime | None = None
    revision: int = 0

    def count(self, stages: Sequence[Stage]) -> int:
        """Count the workers in any of the given stages."""
        return sum(1 for member in self.members if member.stage in stages)
