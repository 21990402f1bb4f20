"""Interface for agent secrets. Sessions refer to secrets by name, and only workers know the values."""

from __future__ import annotations

from typing import Protocol

from oah.core.model.ids import WorkspaceId


class Secrets(Protocol):
    """A worker's source of secrets."""

    def get_secret(self, name: str, workspace_id: WorkspaceId) -> str | None:
        """Return the value of a named secret in a workspace, or None if it is not defined."""
        ...


class NullSecrets:
    """A source with no secrets."""

    def get_secret(self, name: str, workspace_id: WorkspaceId) -> str | None:
        """Return None for every name."""
        return None
