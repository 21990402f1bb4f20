"""Find or create the session that a caller's key names, and submit to it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar

from oah.core.model.ids import WorkspaceId
from oah.core.model.sessions.session import Session
from oah.core.policy.access import admission
from oah.errors import Conflict
from oah.ports.store.protocol import NewRun, SessionStore
from oah.ports.store.types import Idempotency, KeyOutcome
from oah.services.runs.sessions import hash_request

T = TypeVar("T")

_MAX_REPEATS = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyedSessions:
    """The sessions of one key. `prepare` builds an unsaved session, and is called only if the key has no open one."""

    store: SessionStore
    workspace_id: WorkspaceId
    key: str
    prepare: Callable[[], Session]

    def open(self, idempotency_key: str | None, request: Mapping[str, Any]) -> tuple[Session, KeyOutcome]:
        """Return the key's open session, a new one, or the result of an earlier request with the idempotency key."""
        once = None
        if idempotency_key:
            admission.validate_idempotency_key(idempotency_key)
            once = Idempotency(idempotency_key, hash_request(request))
        result = self.store.open_keyed_session(self.workspace_id, self.key, None, once)
        return result or self._create(self.prepare(), once)

    def submit(
        self, idempotency_key: str | None, prepare_run: Callable[[Session], NewRun], commit: Callable[[NewRun], T]
    ) -> tuple[Session, T]:
        """Submit a run to the key's session. If that closes meanwhile, the run goes to its successor."""
        repeats = 0
        while True:
            session = self._choose_session(idempotency_key, prepare_run)
            try:
                return session, commit(prepare_run(session))
            except Conflict as error:
                repeats += 1
                if error.code != "session_closed" or repeats > _MAX_REPEATS:
                    raise

    def _choose_session(self, idempotency_key: str | None, prepare_run: Callable[[Session], NewRun]) -> Session:
        admission.validate_idempotency_key(idempotency_key)
        found = self.store.find_keyed_session(self.workspace_id, self.key, idempotency_key=idempotency_key)
        if found is None:
            new = self.prepare()
            prepare_run(new)  # An invalid run must not bind the key to a session that cannot serve it.
            return self._create(new, None)[0]
        if found.key != self.key:
            raise Conflict("the idempotency key was already used for another session", code="idempotency_conflict")
        return found

    def _create(self, new: Session, once: Idempotency | None) -> tuple[Session, KeyOutcome]:
        result = self.store.open_keyed_session(self.workspace_id, self.key, new, once)
        assert result is not None  # only a call without a new session finds none
        return result
