"""Store interface for rolling restarts. One row holds all of a rollout's state, so any leader can resume it."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from oah.core.model.fleet.drain import DrainOptions
from oah.core.model.fleet.rollout import Member, Rollout, RolloutRules
from oah.core.model.ids import WorkerId
from oah.ports.store.fleet.commands import CommandKind
from oah.ports.store.types import Page


@dataclass(frozen=True, slots=True)
class NewWorkerCommand:
    """A worker command to write together with a rollout or scaling step."""

    worker_id: WorkerId
    kind: CommandKind
    drain: DrainOptions | None = None


class RolloutStore(Protocol):
    """Persists rollouts."""

    def create_rollout(
        self, rollout_id: str, pool: str, members: Sequence[Member], rules: RolloutRules, *, by: str, reason: str | None
    ) -> Rollout:
        """Create a rollout and an audit entry. Raises Conflict `rollout_open` if the pool has one in progress."""
        ...

    def get_rollout(self, rollout_id: str) -> Rollout:
        """Return a rollout. Raises NotFound."""
        ...

    def list_rollouts(self, *, pool: str | None = None, cursor: str | None = None, limit: int = 100) -> Page[Rollout]:
        """List rollouts, newest first."""
        ...

    def list_open_rollouts(self) -> list[Rollout]:
        """List rollouts in progress, oldest first."""
        ...

    def save_rollout(self, rollout: Rollout, orders: Sequence[NewWorkerCommand], *, by: str) -> bool:
        """Save a rollout and its worker commands atomically, with an audit entry if it has ended.

        Returns False and writes nothing if the rollout has changed since it was read.
        """
        ...
