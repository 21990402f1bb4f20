"""Store interface for pauses and concurrency caps. Workspace caps are stored on the workspace itself."""

from dataclasses import dataclass
from typing import Protocol

from oah.core.model.dispatch.group import Cap, Group, Pause
from oah.core.model.ids import SessionId, WorkspaceId


@dataclass(frozen=True, slots=True)
class SessionPaused:
    """Start result for a session in a paused group.

    The caller returns it to the ready set, where it stays once the pause has reached the broker.
    """

    session_id: SessionId


class PauseStore(Protocol):
    """Persists pauses and caps. Every effective change writes an audit entry."""

    def list_pauses(self) -> list[Pause]:
        """List all pauses, ordered by group."""
        ...

    def list_over_budget(self) -> list[WorkspaceId]:
        """List the workspaces whose budget is exhausted. They are dispatched as if paused."""
        ...

    def pause_group(self, group: Group, *, by: str, reason: str | None = None) -> Pause:
        """Pause a group, or return its existing pause unchanged. Raises NotFound for an unknown workspace."""
        ...

    def resume_group(self, group: Group, *, by: str) -> bool:
        """Resume a group and return whether it was paused."""
        ...

    def list_caps(self) -> list[Cap]:
        """List all caps except workspace caps, ordered by group."""
        ...

    def set_cap(self, group: Group, max_active_runs: int, *, by: str) -> Cap:
        """Set a profile cap or the global cap. Setting the same value again has no effect. Raises InvalidRequest."""
        ...

    def drop_cap(self, group: Group, *, by: str) -> bool:
        """Remove a group's cap and return whether it had one."""
        ...
