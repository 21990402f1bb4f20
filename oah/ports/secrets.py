"""Interface for agent secrets. Sessions refer to secrets by name, and no route returns a value."""

from __future__ import annotations

from typing import Protocol

from oah.core.model.ids import WorkspaceId
from oah.errors import AgentError
from oah.ports.store.secrets import EncryptedSecret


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


class SecretCipher(Protocol):
    """Encrypts stored secrets. Both directions raise `Conflict` (`secrets_key_missing`, `secrets_key_wrong`)."""

    def encrypt(self, workspace_id: WorkspaceId, name: str, value: str) -> EncryptedSecret: ...
    def decrypt(self, secret: EncryptedSecret) -> str: ...

    def key_ids(self) -> frozenset[str]:
        """Return the IDs of this process's keys, or an empty set if they are missing or invalid."""
        ...


def require_secret(secrets: Secrets, name: str, workspace_id: WorkspaceId) -> str:
    """Return a secret's value, or raise `AgentError` (`secret_missing`)."""
    value = secrets.get_secret(name, workspace_id)
    if value is None:
        raise AgentError(
            f"there is no secret named {name}",
            code="secret_missing",
            hint=f"run `oah secret set {name}`, or give the worker OAH_SECRET_{name} or a file in OAH_SECRETS_DIR",
        )
    return value
