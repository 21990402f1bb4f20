"""Decide which workspace a bus message may act for."""

from functools import cache

from oah.bus.frames import Frame, Signer
from oah.core.model.access.workspace import DEFAULT_WORKSPACE, ApiKey, Scope
from oah.errors import Forbidden, NotFound, RequestError, Unauthorized
from oah.features.bus.sql.repository import BusRepository
from oah.ports.clock import Clock
from oah.ports.store.protocol import AccessStore
from oah.services.access.api_keys import require_valid


class BatchAuthorizer:
    """Checks the signatures and workspaces of one batch of bus messages.

    API keys and workspaces are cached for the batch, so a key's revocation takes effect with the next batch.
    """

    def __init__(self, bus: BusRepository, access: AccessStore, clock: Clock, *, require_keys: bool) -> None:
        self._bus = bus
        self._access = access
        self._clock = clock
        self._require_keys = require_keys
        self._find_key = cache(self._load_key)
        self._find_workspace = cache(self._load_workspace)

    def authorize(self, frame: Frame) -> tuple[str, RequestError | None]:
        """Return the sender's workspace, empty if unknown, and the reason to refuse the message, if any.

        A revoked key still identifies its workspace, so that a repeat of an accepted message is seen as a duplicate.
        """
        key = None
        if self._require_keys:
            found = self._find_key(frame.signer_id) if frame.signer_id else None
            if found is None or not found[0].has_signed(frame):
                return "", Unauthorized("the message is not signed with a known API key")
            key = found[1]
        own = key.workspace_id if key else None
        named = frame.envelope.workspace or own or DEFAULT_WORKSPACE
        workspace = self._find_workspace(named)
        if own is not None and workspace != own:
            return own, Forbidden(f"the API key does not belong to workspace '{named}'", code="workspace_mismatch")
        if workspace is None:
            return "", NotFound(f"workspace '{named}' does not exist")
        return workspace, self._check_key(key) if key else None

    def find_actor(self, frame: Frame) -> str | None:
        """Return the actor of the key that has signed an authorized frame, or None if keys are not required."""
        found = self._find_key(frame.signer_id) if self._require_keys and frame.signer_id else None
        return None if found is None else found[1].actor

    def is_revoked(self, signer_id: str) -> bool:
        """Return whether a key can no longer use the bus."""
        if not self._require_keys:
            return False
        found = self._find_key(signer_id)
        return found is None or self._check_key(found[1]) is not None

    def _check_key(self, key: ApiKey) -> RequestError | None:
        try:
            require_valid(self._clock, key)
        except Unauthorized as error:
            return error
        return None if key.has_scope(Scope.RUN) else Forbidden("the event bus requires an API key with the run scope")

    def _load_key(self, signer_id: str) -> tuple[Signer, ApiKey] | None:
        digest = self._bus.find_key_digest(signer_id)
        key = self._access.get_key_by_digest(digest) if digest else None
        return (Signer(digest), key) if digest and key else None

    def _load_workspace(self, name: str) -> str | None:
        try:
            return self._access.get_workspace(name).id
        except NotFound:
            return None
