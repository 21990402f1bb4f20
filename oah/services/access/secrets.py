"""Store a workspace's secrets encrypted, and resolve secrets for its sessions."""

from contextlib import suppress
from dataclasses import dataclass, replace

from oah.core.model.access.secret_use import SecretUser
from oah.core.model.ids import WorkspaceId
from oah.core.model.sessions.session import MISPLACED_CREDENTIAL, Session, guarded_secret_names, is_secret_name
from oah.core.parsing.masking import looks_like_token
from oah.core.parsing.secret_mask import MIN_SECRET_BYTES, RUN_KEY_MASK, SecretMask
from oah.core.policy.access import admission
from oah.core.policy.providers.proxy_routes import is_header_value, parse_origin
from oah.core.policy.webhooks.reserved_secrets import validate_value
from oah.errors import AgentError, Conflict, InvalidRequest
from oah.ports.secrets import ResolvedSecret, SecretCipher, UnboundSecrets
from oah.ports.store.access.secrets import SecretStore, SecretSummary

MAX_VALUE_BYTES = 64 * 1024
MAX_SECRETS = 1_000
"""Limit per workspace."""


@dataclass(frozen=True, slots=True)
class WorkspaceSecrets:
    """`Secrets` implementation that prefers a stored secret to those of `fallback`."""

    store: SecretStore
    cipher: SecretCipher
    fallback: UnboundSecrets

    def put(
        self, workspace_id: WorkspaceId, name: str, value: str, *, by: str, origin: str | None = None
    ) -> SecretSummary:
        """Create or replace a secret. Without `origin`, it keeps the one that it has.

        Raises `InvalidRequest`, `PayloadTooLarge`, or `Conflict` for a key problem.
        """
        validate_secret_name(name)
        admission.validate_text(value, field_name="value", limit=MAX_VALUE_BYTES, empty=False)
        existing = self.store.list_secrets(workspace_id)
        if looks_like_token(name) and all(each.name != name for each in existing):
            raise InvalidRequest(MISPLACED_CREDENTIAL, code="invalid_secret_name")
        origin = None if origin is None else parse_origin(origin)
        is_bound = origin is not None or any(each.name == name and each.origin for each in existing)
        if is_bound and not is_header_value(value.strip()):
            raise InvalidRequest("a secret with an origin is sent in an HTTP header, so it must be one line of ASCII")
        if not (is_bound or _is_maskable(value)):
            raise InvalidRequest(
                f"the value of {name} has fewer than {MIN_SECRET_BYTES} bytes, so it could not be masked in output",
                code="secret_too_short",
                hint="choose a longer value, bind it to an origin, or pass it as a plain variable if it is not secret",
            )
        if sum(each.name != name for each in existing) >= MAX_SECRETS:
            raise Conflict(f"a workspace can store at most {MAX_SECRETS} secrets", code="too_many_secrets")
        # A process with the wrong key must not replace a value with one that the workers cannot read.
        for sample in {each.key_id: each.name for each in existing}.values():
            self._decrypt(workspace_id, sample)
        signing_value = self._validate_uses(workspace_id, name, value.strip(), is_bound=is_bound)
        encrypted = replace(self.cipher.encrypt(workspace_id, name, value), origin=origin)
        return self.store.put_secret(encrypted, by=by, signing_value=signing_value)

    def _validate_uses(self, workspace_id: WorkspaceId, name: str, value: str, *, is_bound: bool) -> str | None:
        """Validate a new value for the secret's schedules and webhooks. Return it if a webhook signs with it."""
        users = {each.user for each in self.store.list_uses(workspace_id, [name])}
        for user in users:
            validate_value(name, value, user, is_bound=is_bound)
        return value if SecretUser.WEBHOOK in users else None

    def read_proof(self, workspace_id: WorkspaceId, name: str, user: SecretUser) -> str:
        """Return the value of a stored secret with which a schedule or a webhook proves deliveries.

        Raises `InvalidRequest` (`secret_missing`, `secret_bound`, `invalid_secret`), or `Conflict` for a key problem.
        """
        secret = self._decrypt(workspace_id, name)
        if secret is None:
            hint = f"run `oah secret set {name}`"
            raise InvalidRequest(f"no secret named {name} is stored", code="secret_missing", hint=hint)
        value = secret.value.strip()
        validate_value(name, value, user, is_bound=secret.origin is not None)
        return value

    def reencrypt(self, *, by: str) -> int:
        """Encrypt all secrets with the first key and return their number. Changes nothing if one is unreadable."""
        cipher = self.cipher
        return self.store.reencrypt_secrets(
            lambda secret: cipher.encrypt(secret.workspace_id, secret.name, cipher.decrypt(secret)), by=by
        )

    def is_guarded(self, secret: SecretSummary) -> bool:
        """Return False if agents get a value that is too short to mask. Releases before 0.12.0 stored those."""
        with suppress(Conflict):
            found = None if secret.origin else self._decrypt(secret.workspace_id, secret.name)
            return found is None or _is_maskable(found.value)
        return True

    def key_ids(self) -> frozenset[str]:
        """Return the IDs of the keys with which this process can decrypt secrets."""
        return self.cipher.key_ids()

    def get_secret(self, name: str, workspace_id: WorkspaceId) -> str | None:
        """See ports.secrets.Secrets. Raises `AgentError` if the secret exists but cannot be read, or is bound."""
        secret = self.resolve_secret(name, workspace_id)
        return None if secret is None else secret.require_unbound()

    def resolve_secret(self, name: str, workspace_id: WorkspaceId) -> ResolvedSecret | None:
        """See ports.secrets.Secrets. Raises `AgentError` if the secret exists but cannot be read."""
        try:
            stored = self._decrypt(workspace_id, name)
        except Conflict as error:
            raise AgentError(error.message, code=error.code, hint=error.hint) from error
        if stored is not None:
            uses = [] if stored.origin else self.store.list_uses(workspace_id, [name])
            return replace(stored, use=uses[0]) if uses else stored
        value = self.fallback.get_secret(name, workspace_id)
        return None if value is None else ResolvedSecret(name, value)

    def build_mask(self, session: Session) -> SecretMask:
        """Return a mask for the session's present and former secrets that this process can read."""
        found = []
        for name in guarded_secret_names(session):
            with suppress(AgentError):
                found.append(self.resolve_secret(name, session.workspace_id))
        return RUN_KEY_MASK.including(each.value for each in found if each is not None and each.value)

    def _decrypt(self, workspace_id: WorkspaceId, name: str) -> ResolvedSecret | None:
        secret = self.store.find_secret(workspace_id, name)
        return None if secret is None else ResolvedSecret(name, self.cipher.decrypt(secret), secret.origin)


def _is_maskable(value: str) -> bool:
    return len(value.encode()) >= MIN_SECRET_BYTES


def validate_secret_name(name: str) -> str:
    """Return the name, or raise `InvalidRequest` without repeating it, because it may be a misplaced value."""
    if not is_secret_name(name):
        raise InvalidRequest(
            "a secret's name must be 1 to 128 letters, digits, '_', '.' or '-', such as GITHUB_TOKEN",
            hint="it cannot start with '.' or '-'",
        )
    return name
