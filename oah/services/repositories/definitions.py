"""Resolve the repository of a session, and check that a session can publish."""

from __future__ import annotations

from dataclasses import replace

from oah.core.model.ids import WorkspaceId
from oah.core.model.repository import GitRepository, decode_repository, from_stored
from oah.core.model.session import Session, secret_names
from oah.core.policy.repositories.definitions import combine, follow
from oah.core.policy.repositories.publishing import check_credential_use
from oah.core.specs.session import SessionSpec
from oah.errors import InvalidRequest
from oah.ports.store.repositories import RepositoryStore


def attach_repository(store: RepositoryStore, session: Session, spec: SessionSpec) -> Session:
    """Copy the requested repository into an unsaved session. The copy outlives a stored repository.

    Raises `InvalidRequest` (`unknown_repository`) or `Forbidden` (`secret_reserved`).
    """
    secrets = secret_names(session)
    stored = store.list_repositories(session.workspace_id) if secrets or spec.repository else {}
    if spec.repository is not None:
        if spec.cwd is not None or spec.worktree is not None:
            raise InvalidRequest("specify only one of repository, cwd and worktree")
        name = spec.repository.name
        if name is not None and name not in stored:
            hint = f"known: {', '.join(stored) or '-'}; add one with `oah repo add`, or use a worktree for a local path"
            raise InvalidRequest(f"unknown repository '{name}'", code="unknown_repository", hint=hint)
        fields = combine(stored.get(name or "", {}), spec.repository.model_dump(exclude_none=True))
        session = replace(session, worktree=None, options={**session.options, "repository": fields})
    check_credential_use((from_stored(GitRepository, each) for each in stored.values()), session.repository, secrets)
    if (repository := session.repository) is not None and repository.pull_request:
        require_publishable(session, pull_request=True)
    if spec.auto_publish:
        require_publishable(session, pull_request=spec.auto_publish == "pull_request")
    return session


def find_repository_pool(store: RepositoryStore, workspace_id: WorkspaceId, spec: SessionSpec) -> str | None:
    """Return the pool that a new session's repository chooses, if any."""
    requested = spec.repository
    if requested is None:
        return None
    if requested.pool or requested.name is None:
        return requested.pool
    return store.list_repositories(workspace_id).get(requested.name, {}).get("pool")


def read_repository(store: RepositoryStore, session: Session) -> GitRepository | None:
    """Return the repository for a session's next run, which follows the current definition of a stored one."""
    option = session.options.get("repository")
    if not isinstance(option, dict) or "name" not in option:
        return session.repository
    definition = store.list_repositories(session.workspace_id).get(option["name"])
    return from_stored(GitRepository, decode_repository(option if definition is None else follow(option, definition)))


def require_publishable(session: Session, *, pull_request: bool) -> None:
    """Raise `InvalidRequest` (`cannot_publish`) before the agent does work that could not be published."""
    repository = session.repository
    if repository is None:
        raise InvalidRequest("only a session with a repository can publish", code="cannot_publish", hint="pass --repo")
    if pull_request and repository.token_secret is None:
        field = "an api_secret" if repository.address.is_ssh else "a secret"
        raise InvalidRequest("a pull request needs a token", code="cannot_publish", hint=f"give the repository {field}")
