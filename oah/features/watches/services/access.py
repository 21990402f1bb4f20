"""Connect to the forge of a stored repository."""

import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from oah.core.model.forges.forge import ProjectInfo
from oah.core.model.ids import WorkspaceId
from oah.core.model.repositories.repository import GitRepository, from_stored
from oah.errors import AgentError, NotFound, OahError
from oah.features.watches.model import Watch
from oah.features.watches.sql.definitions import WatchRepository
from oah.ports.forge_projects import Project, Projects
from oah.ports.secrets import UnboundSecrets

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class ForgeAccess:
    """Opens projects with their repositories' tokens. `allowed` has the URL prefixes that this process may contact."""

    watches: WatchRepository
    secrets: UnboundSecrets
    projects: Projects
    allowed: tuple[str, ...]

    def get_repository(self, workspace_id: WorkspaceId, name: str) -> GitRepository:
        """Return a stored repository. Raises `NotFound`."""
        fields = self.watches.find_repository(workspace_id, name)
        if fields is None:
            raise NotFound(f"repository {name} not found")
        return from_stored(GitRepository, fields)

    def list_granted(self, watch: Watch) -> list[GitRepository]:
        """Return the other stored repositories that the watched one's definition lets its sessions read."""
        names = _list_grants(self.watches.find_repository(watch.workspace_id, watch.name) or {})
        found = (self.watches.find_repository(watch.workspace_id, name) for name in names)
        return [from_stored(GitRepository, fields) for fields in found if fields is not None]

    def connect(self, workspace_id: WorkspaceId, repository: GitRepository, *, is_known: bool = False) -> Project:
        """Open a repository's project. `Projects.connect` explains `is_known`. Raises `AgentError`."""
        credential = self.read_credential(workspace_id, repository)
        return self.projects.connect(repository.web_address, credential, repository.app_id, is_known=is_known)

    def read_credential(self, workspace_id: WorkspaceId, repository: GitRepository) -> str:
        """Return the token or App key for a repository that this process may contact. Raises `AgentError`."""
        if not repository.address.is_below(self.allowed):
            raise AgentError(
                f"this process may not contact the repository {repository.url}",
                code="repository_forbidden",
                hint="set OAH_WORKER__REPOSITORIES for the API and the controller too",
            )
        if (name := repository.token_secret) is None:
            hint = "pass --api-secret" if repository.address.is_ssh else "pass --secret"
            raise AgentError("watching needs a token", code="repository_authentication", hint=hint)
        if (credential := self.secrets.get_secret(name, workspace_id)) is None:
            hint = f"run `oah secret set {name}`; the API and the controller cannot read a worker's own secrets"
            raise AgentError(f"there is no secret named {name}", code="secret_missing", hint=hint)
        return credential


def _list_grants(fields: Mapping[str, Any]) -> Sequence[str]:
    return tuple(fields.get("reads") or ())


def identify(repository: GitRepository, info: ProjectInfo) -> str:
    """Return a name for the forge's repository that a rename does not change."""
    return f"{repository.web_address.origin}#{info.id}"


def contain(watch: Watch, error: Exception) -> OahError:
    """Return an exception from a poll as an `OahError`, and log it if it was unexpected.

    An unexpected exception would otherwise stop the controller, which also runs recovery.
    """
    if isinstance(error, OahError):
        return error
    log.error("unexpected error while polling repository %s", watch.name, exc_info=error)
    return AgentError(f"unexpected {type(error).__name__}", hint="see the leader's log")
