"""Connect to the forge of a stored repository."""

from __future__ import annotations

from dataclasses import dataclass

from oah.core.model.forge import ProjectInfo
from oah.core.model.ids import WorkspaceId
from oah.core.model.repository import GitRepository, from_stored
from oah.errors import AgentError, NotFound
from oah.ports.projects import Project, Projects
from oah.ports.secrets import UnboundSecrets
from oah.ports.store.repositories import RepositoryStore


@dataclass(frozen=True, slots=True, kw_only=True)
class ForgeAccess:
    """Opens projects with their repositories' tokens. `allowed` has the URL prefixes that this process may contact."""

    repositories: RepositoryStore
    secrets: UnboundSecrets
    projects: Projects
    allowed: tuple[str, ...]

    def get_repository(self, workspace_id: WorkspaceId, name: str) -> GitRepository:
        """Return a stored repository. Raises `NotFound`."""
        fields = self.repositories.list_repositories(workspace_id).get(name)
        if fields is None:
            raise NotFound(f"repository {name} not found")
        return from_stored(GitRepository, fields)

    def connect(self, workspace_id: WorkspaceId, repository: GitRepository) -> Project:
        """Open a repository's project. Raises `AgentError`."""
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
        return self.projects.connect(repository.web_address, credential, repository.app_id)


def identify(repository: GitRepository, info: ProjectInfo) -> str:
    """Return a name for the forge's repository that a rename does not change."""
    return f"{repository.web_address.origin}#{info.id}"
