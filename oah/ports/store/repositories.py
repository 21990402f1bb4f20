"""Storage for a workspace's git repositories and for the checkouts of its sessions."""

from collections.abc import Mapping
from typing import Any, Protocol

from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.repositories.repository import Checkout, FileCopy
from oah.core.model.runs.report import DiffSummary
from oah.core.policy.storage.spare_directories import SpareKey
from oah.ports.store.types import RunFence


class RepositoryStore(Protocol):
    """Stores repositories as the fields of a `RepositorySpec`. Changes are audited."""

    def put_repository(self, workspace_id: WorkspaceId, name: str, fields: Mapping[str, Any], *, by: str) -> None:
        """Create or replace a repository, and update the copies in its open sessions."""

    def update_repository(
        self, workspace_id: WorkspaceId, name: str, changes: Mapping[str, Any], *, by: str
    ) -> dict[str, Any]:
        """Change some fields of a repository, where None removes one, and return all of them. Raises NotFound."""

    def list_repositories(self, workspace_id: WorkspaceId) -> dict[str, dict[str, Any]]:
        """Return each repository's fields, including its name, ordered by name."""

    def delete_repository(self, workspace_id: WorkspaceId, name: str, *, by: str) -> dict[str, Any]:
        """Delete a repository and the grants to read it, and return its fields. Raises `NotFound`."""

    def record_checkout(self, fence: RunFence, checkout: Checkout) -> bool:
        """Store the session's checkout state, or return False if the fence no longer matches."""

    def find_environment_file(self, workspace_id: WorkspaceId, name: str) -> tuple[SessionId, FileCopy] | None:
        """Return the newest session that has looked for a repository's environment file, and its copy of the file."""

    def list_served(self, pool: str) -> list[SpareKey]:
        """Return the repository of each of a pool's recent sessions that has checked one out, newest first."""

    def find_requester(self, run_id: RunId) -> str | None:
        """Return the actor for whom a run works. For a run that an agent has submitted, that is an ancestor's actor."""

    def last_session_diff(self, session_id: SessionId) -> DiffSummary | None:
        """Return the diff of all of a session's work, as its latest run captured it."""
