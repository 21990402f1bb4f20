"""Interface for agent secrets. Sessions refer to secrets by name, and no route returns a value."""

from dataclasses import dataclass, field
from typing import Protocol

from oah.core.model.access.secret_use import SecretUse
from oah.core.model.ids import WorkspaceId
from oah.errors import AgentError
from oah.ports.store.access.secrets import EncryptedSecret


@dataclass(frozen=True, slots=True)
class ResolvedSecret:
    """A secret's value. With an `origin`, only the worker's proxy may use it. With a `use`, no session may."""

    name: str
    value: str = field(repr=False)
    origin: str | None = None
    use: SecretUse | None = None

    def require_unbound(self) -> str:
        """Return the value, or raise `AgentError` (`secret_bound`) if the secret has an origin."""
        if self.origin is not None:
            raise AgentError(
                f"the secret {self.name} is bound to {self.origin}, so only a session's env can refer to it",
                code="secret_bound",
                hint="use a secret without an origin here",
            )
        return self.value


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


def require_secret(secrets: Secrets, name: str, workspace_id: WorkspaceId) -> str:
    """Return a secret's value, or raise `AgentError` (`secret_missing`, `secret_reserved`, `secret_bound`)."""
    return _require_usable(name, secrets.resolve_secret(name, workspace_id)).require_unbound()


def require_resolved(secrets: Secrets, name: str, workspace_id: WorkspaceId) -> ResolvedSecret:
    """Return a secret with its origin, or raise `AgentError` (`secret_missing`, `secret_reserved`)."""
    secret = secrets.resolve_secret(name, workspace_id)
    return _require_usable(name, secret, " (with `--origin URL` to keep it from the agent)")


def _require_usable(name: str, secret: ResolvedSecret | None, advice: str = "") -> ResolvedSecret:
    if secret is None:
        hint = f"run `oah secret set {name}`{advice}, or give the worker OAH_SECRET_{name} or a file in OAH_SECRETS_DIR"
        raise AgentError(f"there is no secret named {name}", code="secret_missing", hint=hint)
    if secret.use is not None:
        raise AgentError(secret.use.refusal, code="secret_reserved", hint="store another secret for this purpose")
    return secret
