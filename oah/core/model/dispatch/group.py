"""Groups of sessions that can be paused or capped: a workspace, a pool, a profile or the whole deployment."""

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import WorkspaceId


class GroupKind(StrEnum):
    """The attribute that defines a group."""

    ALL = "all"
    WORKSPACE = "workspace"
    POOL = "pool"
    PROFILE = "profile"


@dataclass(frozen=True, slots=True, order=True)
class Group:
    """A group of sessions. `name` is a workspace ID, pool name or profile name, and is empty for `ALL`."""

    kind: GroupKind
    name: str = ""

    def __str__(self) -> str:
        return f"{self.kind} {self.name}" if self.name else str(self.kind)

    def contains(self, lane: Lane, workspace_id: WorkspaceId) -> bool:
        """Return whether the group includes sessions with this lane and workspace."""
        names = {
            GroupKind.ALL: "",
            GroupKind.WORKSPACE: workspace_id,
            GroupKind.POOL: lane.pool,
            GroupKind.PROFILE: lane.profile,
        }
        return self.name == names[self.kind]


ALL = Group(GroupKind.ALL)


def group_for_workspace(workspace_id: WorkspaceId) -> Group:
    """Return the group of a workspace's sessions."""
    return Group(GroupKind.WORKSPACE, workspace_id)


@dataclass(frozen=True, slots=True)
class Cap:
    """A limit on how many of a group's runs may hold a slot at once."""

    group: Group
    max_active_runs: int
    by: str
    at: datetime


@dataclass(frozen=True, slots=True)
class Pause:
    """A pause that prevents a group's runs from starting."""

    group: Group
    by: str
    at: datetime
    reason: str | None = None
