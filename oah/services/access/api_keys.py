"""Create, authenticate and revoke API keys. Secrets are returned once and stored only as digests."""

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime

from oah.core.model.access.workspace import ApiKey, Scope, SignInKind
from oah.core.model.ids import KeyId, WorkspaceId
from oah.core.policy.access import admission
from oah.errors import InvalidRequest, NotFound, Unauthorized
from oah.ports.clock import Clock, Ids
from oah.ports.store.protocol import AccessStore

PREFIX = "oahk_"
MAX_KEY_LENGTH = 256


@dataclass(frozen=True, slots=True)
class NewKey:
    """A newly created key and its secret, which cannot be retrieved later."""

    key: ApiKey
    secret: str


def digest(secret: str) -> str:
    """Hash a secret for storage. It has 128 random bits, so a plain hash is sufficient."""
    return hashlib.sha256(secret.encode()).hexdigest()


def create(
    store: AccessStore,
    ids: Ids,
    *,
    name: str,
    workspace_id: WorkspaceId | None,
    scopes: frozenset[Scope],
    expires_at: datetime | None = None,
    person: str | None = None,
    by: str = "system",
) -> NewKey:
    """Create an API key. Admin keys span all workspaces; any other key belongs to exactly one.

    Raises `InvalidRequest`, `NotFound` for an unknown workspace, or `Unavailable`.
    """
    admission.validate_text(name, field_name="name", limit=200, empty=False)
    if not scopes:
        raise InvalidRequest("an API key needs at least one scope", hint="read, run, operate, manage or admin")
    if (Scope.ADMIN in scopes) != (workspace_id is None):
        raise InvalidRequest(
            "an admin key must not have a workspace, and every other key must have one",
            hint="the administrator of one workspace needs the scope manage",
        )
    if workspace_id is not None:
        workspace_id = store.get_workspace(workspace_id).id
    secret = PREFIX + ids.nonce()
    key = store.create_key(
        KeyId(ids.new("key")),
        digest(secret),
        name=name,
        workspace_id=workspace_id,
        scopes=scopes,
        expires_at=expires_at,
        person=person,
        by=by,
    )
    return NewKey(key, secret)


def create_admin(store: AccessStore, ids: Ids, *, name: str = "admin") -> NewKey:
    """Create an admin key, for initial setup or for the CLI's `--direct` option. Raises `Unavailable`."""
    return create(store, ids, name=name, workspace_id=None, scopes=frozenset({Scope.ADMIN}))


def authenticate(store: AccessStore, clock: Clock, secret: str) -> ApiKey:
    """Return the valid key for a secret. Raises `Unauthorized` or `Unavailable`."""
    if not secret or len(secret) > MAX_KEY_LENGTH or not secret.isascii():
        raise Unauthorized("the key is unknown")
    return authenticate_digest(store, clock, digest(secret))


def authenticate_digest(store: AccessStore, clock: Clock, secret_digest: str) -> ApiKey:
    """Return the valid key for a secret's digest. Raises `Unauthorized` or `Unavailable`."""
    key = store.get_key_by_digest(secret_digest)
    if key is None:
        raise Unauthorized("the key is unknown")
    return require_valid(clock, key)


def filter_valid(store: AccessStore, clock: Clock, secrets: Iterable[str]) -> set[str]:
    """Return the secrets whose keys exist and are neither revoked nor expired. Raises `Unavailable`."""
    digests = {secret: digest(secret) for secret in secrets}
    found = store.get_keys_by_digest(set(digests.values()))
    return {secret for secret, each in digests.items() if each in found and _is_valid(clock, found[each])}


def _is_valid(clock: Clock, key: ApiKey) -> bool:
    return key.revoked_at is None and (key.expires_at is None or key.expires_at > clock.now())


def require_valid(clock: Clock, key: ApiKey) -> ApiKey:
    """Return the key, or raise `Unauthorized` if it is revoked or expired."""
    if key.sign_in is not None and not _is_valid(clock, key):
        hint = "run `oah login --sso` again" if key.sign_in is SignInKind.TERMINAL else "sign in again"
        raise Unauthorized("your sign-in was revoked" if key.revoked_at else "your sign-in has expired", hint=hint)
    if key.revoked_at is not None:
        raise Unauthorized("the key was revoked")
    if key.expires_at is not None and key.expires_at <= clock.now():
        raise Unauthorized("the key has expired")
    return key


def revoke(store: AccessStore, key_id: KeyId, *, by: str = "system") -> ApiKey:
    """Revoke a key. Idempotent. Raises `NotFound`."""
    if len(key_id) > MAX_KEY_LENGTH:
        raise NotFound("no such key")
    return store.revoke_key(key_id, by=by)
