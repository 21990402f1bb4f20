"""Resolve the repository of a session, and check that a session can publish."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from oah.core.model.ids import WorkspaceId
from oah.core.model.repositories.environment_file import FILE_NAME
from oah.core.model.repositories.repository import GitRepository, decode_repository, from_stored
from oah.core.model.sessions.session import Session, secret_names
from oah.core.options import DELEGATED
from oah.core.policy.repositories.definitions import combine, follow
from oah.core.policy.repositories.publishing import check_credential_use
from oah.core.specs.environment_file import parse_environment_file
from oah.core.specs.repository import STORED_FIELDS, RepositorySpec
from oah.core.specs.session import SessionSpec
from oah.errors import InvalidRequest
from oah.ports.store.repositories import RepositoryStore


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredDefinitions:
    """What the stored definitions give a session besides its own repository.

    Attributes:
        definition: The fields of its stored repository. Empty if it has none.
        reads: The other repositories that it may read. A grant for a name that is not stored has no effect.
        teams: The repositories whose skills and instructions it gets.
    """

    definition: Mapping[str, Any]
    reads: Sequence[GitRepository] = ()
    teams: Sequence[GitRepository] = ()


def read_stored_definitions(
    store: RepositoryStore, workspace_id: WorkspaceId, repository: GitRepository
) -> StoredDefinitions:
    """Return what a session of this repository gets in its next run."""
    if repository.name is None:
        return StoredDefinitions(definition={})
    stored = store.list_repositories(workspace_id)
    grants = repository.reads if repository.name in stored else ()  # Nobody could revoke those of a deleted one.
    names = [name for name in dict.fromkeys(grants) if name != repository.name]
    return StoredDefinitions(
        definition=stored.get(repository.name, {}),
        reads=[from_stored(GitRepository, stored[name]) for name in names if name in stored],
        teams=[from_stored(GitRepository, each) for each in stored.values() if each.get("team_skills")],
    )


def apply_stored_fields(
    store: RepositoryStore, workspace_id: WorkspaceId, spec: SessionSpec, *, requested: SessionSpec
) -> SessionSpec:
    """Add the pool and the variables of a new session's repository.

    They replace the workspace's defaults, which `spec` has, but not the values that were `requested`.
    """
    if spec.repository is None:
        return spec
    name = spec.repository.name
    definition = {} if name is None else store.list_repositories(workspace_id).get(name, {})
    stored_env = SessionSpec.parse_stored({"env": definition["env"]}).env if "env" in definition else {}
    pool = requested.pool or spec.repository.pool or definition.get("pool") or spec.pool
    return spec.model_copy(update={"pool": pool, "env": {**spec.env, **stored_env, **requested.env}})


def attach_repository(store: RepositoryStore, session: Session, spec: SessionSpec) -> Session:
    """Copy the requested repository into an unsaved session. The copy outlives a stored repository.

    Raises `InvalidRequest` (`unknown_repository`) or `Forbidden` (`secret_reserved`).
    """
    secrets = secret_names(session)
    stored = store.list_repositories(session.workspace_id) if secrets or spec.repository else {}
    if spec.repository is not None:
        if spec.cwd is not None or spec.worktree is not None:
            raise InvalidRequest("specify only one of repository, cwd and worktree")
        _check_session_fields(spec.repository)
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


def require_usable_secrets(store: RepositoryStore, session: Session) -> None:
    """Raise `Forbidden` (`secret_reserved`) if a session's variables name a stored repository's credential."""
    if secrets := secret_names(session):
        stored = store.list_repositories(session.workspace_id)
        check_credential_use((from_stored(GitRepository, each) for each in stored.values()), None, secrets)


def _check_session_fields(requested: RepositorySpec) -> None:
    if name := next((name for name in STORED_FIELDS if getattr(requested, name) is not None), None):
        raise InvalidRequest(f"repository.{name} can be set only on a stored repository", hint="use `oah repo set`")
    if requested.environment_file:
        parse_environment_file(FILE_NAME, requested.environment_file)


def read_repository(store: RepositoryStore, session: Session) -> GitRepository | None:
    """Return the repository for a session's next run, which follows the current definition of a stored one."""
    option = session.options.get("repository")
    if not isinstance(option, dict) or "name" not in option:
        return session.repository
    definition = store.list_repositories(session.workspace_id).get(option["name"])
    return from_stored(GitRepository, decode_repository(option if definition is None else follow(option, definition)))


def require_publishable(session: Session, *, pull_request: bool) -> None:
    """Raise `InvalidRequest` (`cannot_publish`) before the agent does work that could not be published."""
    if DELEGATED in session.options:
        raise InvalidRequest(
            "a lead's child cannot publish", code="cannot_publish", hint="let its lead apply the change"
        )
    repository = session.repository
    if repository is None:
        raise InvalidRequest("only a session with a repository can publish", code="cannot_publish", hint="pass --repo")
    if pull_request and repository.token_secret is None:
        field = "an api_secret" if repository.address.is_ssh else "a secret"
        raise InvalidRequest("a pull request needs a token", code="cannot_publish", hint=f"give the repository {field}")
