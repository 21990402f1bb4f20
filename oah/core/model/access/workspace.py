"""Workspaces and their API keys."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Any

from oah.core.model.access.actor import of_person
from oah.core.model.ids import KeyId, WorkspaceId
from oah.core.model.runs.run import RecoveryStrategy
from oah.core.model.storage.home import Worktree

DEFAULT_WORKSPACE = WorkspaceId("default")


class Scope(StrEnum):
    """Permissions of an API key. Each scope implies those before it, and only `admin` spans workspaces."""

    READ = "read"
    RUN = "run"
    OPERATE = "operate"
    MANAGE = "manage"
    ADMIN = "admin"


_GRANTED_BY = {scope: frozenset(list(Scope)[index:]) for index, scope in enumerate(Scope)}


@dataclass(frozen=True, slots=True)
class Workspace:
    """The unit of isolation for quotas, fairness and API keys."""

    id: WorkspaceId
    name: str
    created_at: datetime
    weight: int = 1
    max_active_runs: int | None = None
    max_queued_runs: int | None = None
    idle_session_days: int | None = None
    """Days without a run after which a session closes, even if it has files. None leaves that to the deployment."""
    runs_per_minute: int | None = None
    """Submit rate limit. None means unlimited."""
    runs_burst: int | None = None
    """Burst size of the rate limit. Defaults to `runs_per_minute`."""
    recovery_strategy: RecoveryStrategy | None = None
    recovery_max_attempts: int | None = None
    """Recovery limit for this workspace. None uses the deployment's setting."""
    answers: tuple[Mapping[str, Any], ...] = ()
    """Rules for answering agent questions automatically. See `core/policy/runs/auto_answer.py`."""
    worktree: Worktree | None = None
    """Default worktree for sessions created without a working directory."""
    defaults: Mapping[str, Any] = field(default_factory=dict)
    """Default fields of new sessions."""
    allowed_hosts: tuple[str, ...] | None = None
    """The most that any of its sessions may reach. None restricts nothing."""


class SignInKind(StrEnum):
    """The place where a person has signed in."""

    CONSOLE = "console"
    TERMINAL = "terminal"


@dataclass(frozen=True, slots=True)
class ApiKey:
    """An API key without its secret. Only admin keys may have no `workspace_id`."""

    id: KeyId
    name: str
    workspace_id: WorkspaceId | None
    scopes: frozenset[Scope]
    created_at: datetime
    expires_at: datetime | None = None
    revoked_at: datetime | None = None
    person: str | None = None
    """The person who has signed in, or who created the key, directly or through another key."""
    sign_in: SignInKind | None = None
    """Set if the key is that person's sign-in."""

    @property
    def actor(self) -> str:
        """The name under which the key's actions are recorded."""
        return of_person(self.person) if self.person and self.sign_in else f"key:{self.id}"

    def has_scope(self, scope: Scope) -> bool:
        """Return whether the key has this scope or a higher one."""
        return scope is Scope.READ or not self.scopes.isdisjoint(_GRANTED_BY[scope])
