"""Interface for the runs that wait for other runs. See `oah.core.policy.runs.predecessors`."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Protocol

from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import Run
from oah.ports.store.types import CancelReply


@dataclass(frozen=True, slots=True)
class SettledDependents:
    """The dependents that one transaction has released, with their sessions, and those that it has cancelled."""

    released: dict[RunId, SessionId]
    cancelled: Sequence[CancelReply]


class DependentStore(Protocol):
    """Release and cancel dependents, and read their predecessors."""

    def has_waiting_dependents(self) -> bool: ...

    def list_ended_predecessors(self, within: timedelta) -> list[RunId]:
        """Return the runs that have ended within this time and have dependents."""
        ...

    def list_decided_dependents(self, of: Collection[RunId] | None = None) -> dict[RunId, SessionId]:
        """Return the waiting dependents that may start or never can, oldest first. `of` names their predecessors."""
        ...

    def settle_dependents(self, dependents: dict[RunId, SessionId]) -> SettledDependents:
        """Move each of these runs that may start to the end of its queue, and cancel each that never can."""
        ...

    def read_predecessors(self, run_ids: Collection[str], workspace_id: WorkspaceId) -> dict[str, Run]:
        """Return those of the runs that the workspace has."""
        ...
