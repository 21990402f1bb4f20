"""Storage of encrypted workspace secrets."""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from datetime import datetime
from typing import Protocol

from oah.core.model.access.secret_use import SecretUse
from oah.core.model.ids import WorkspaceId


@dataclass(frozen=True, slots=True)
class EncryptedSecret:
    """A secret's value, which can be decrypted only with the key `key_id` and under this workspace and name."""

    workspace_id: WorkspaceId
    name: str
    key_id: str
    ciphertext: bytes
    origin: str | None = None


@dataclass(frozen=True, slots=True)
class SecretSummary:
    """A stored secret without its value."""

    workspace_id: WorkspaceId
    name: str
    key_id: str
    created_at: datetime
    updated_at: datetime
    updated_by: str
    origin: str | None = None


class SecretStore(Protocol):
    """Stores ciphertexts and audits each change."""

    def put_secret(self, secret: EncryptedSecret, *, by: str, signing_value: str | None = None) -> SecretSummary:
        """Create or replace a secret. Without an origin, it keeps the one that it has.

        The webhooks that name the secret get `signing_value` in the same transaction.
        """
        ...

    def list_uses(self, workspace_id: WorkspaceId, names: Collection[str]) -> list[SecretUse]:
        """List the schedules and webhooks that prove deliveries with any of these secrets."""
        ...

    def find_secret(self, workspace_id: WorkspaceId, name: str) -> EncryptedSecret | None: ...
    def list_secrets(self, workspace_id: WorkspaceId) -> list[SecretSummary]: ...
    def delete_secret(self, workspace_id: WorkspaceId, name: str, *, by: str) -> SecretSummary: ...

    def reencrypt_secrets(self, convert: Callable[[EncryptedSecret], EncryptedSecret], *, by: str) -> int:
        """Replace every ciphertext in one transaction, and return their number."""
        ...
