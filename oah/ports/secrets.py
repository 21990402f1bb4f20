"""Interface for agent secrets. Sessions refer to secrets by name, and no route returns a value."""

from dataclasses import dataclass, field
from typing import Protocol

from oah.core.model.ids import WorkspaceId
from oah.errors import AgentError
from oah.ports.store.access.secrets import EncryptedSecret


@dataclass(frozen=True, slots=True)
class ResolvedSecret:
    """A secret's value. With an `origin`, only the worker's proxy may use it."""

    name: str
    value: str = field(repr=False)
    origin: str | None = None


class UnboundSecrets(Protocol):
    """A source whose secrets have no origin, such as a worker's files."""

    def get_secret(self, name: str, workspace_id: WorkspaceId) -> str | None:
        """Return the value of a named secret in a workspace, or None if it is not defined."""
        ...


class Secrets(UnboundSecrets, Protocol):
    """A worker's source of secrets. Its `get_secret` raises `AgentError` (`secret_bound`) for one with an origin."""

    def resolve_secret(self, name: str, workspace_id: WorkspaceId) -> ResolvedSecret | None:
        """Return a secret with its origin, or None if it is not defined."""
        ...


class SecretCipher(Protocol):
    """Encrypts stored secrets. Both directions raise `Conflict` (`secrets_key_missing`, `secrets_key_wrong`)."""

    def encrypt(self, workspace_id: WorkspaceId, name: str, value: str) -> EncryptedSecret: ...
    def decrypt(self, secret: EncryptedSecret) -> str: ...

    def key_ids(self) -> frozenset[str]:
        """Return the IDs of this process's keys, or an empty set if they are missing or invalid."""
        ...


def require_secret(secrets: UnboundSecrets, name: str, workspace_id: WorkspaceId) -> str:
    """Return a secret's value, or raise `AgentError` (`secret_missing`, `secret_bound`)."""
    value = secrets.get_secret(name, workspace_id)
    if value is None:
        raise _describe_missing(name)
    return value


def require_resolved(secrets: Secrets, name: str, workspace_id: WorkspaceId) -> ResolvedSecret:
    """Return a secret with its origin, or raise `AgentError` (`secret_missing`)."""
    secret = secrets.resolve_secret(name, workspace_id)
    if secret is None:
        raise _describe_missing(name, " (with `--origin URL` to keep it from the agent)")
    return secret


def _describe_missing(name: str, advice: str = "") -> AgentError:
    return AgentError(
        f"there is no secret named {name}",
        code="secret_missing",
        hint=f"run `oah secret set {name}`{advice}, or give the worker OAH_SECRET_{name} or a file in OAH_SECRETS_DIR",
    )
