"""Repeat the snapshots that an outage of the blob store has prevented.

A retry holds no lease. It saves only a session that has no owner, and SQL accepts the result only if that is still so.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable

from oah.core.model.home import HomeRules
from oah.core.model.ids import SessionId
from oah.errors import OahError, Unavailable
from oah.ports.homes import Homes
from oah.ports.store.protocol import Store

log = logging.getLogger(__name__)


class UnsavedFiles:
    """The sessions whose last snapshot on this worker has failed. Thread-safe; one pass runs at a time."""

    def __init__(self, store: Store, homes: Homes, rules: Callable[[str], HomeRules | None]) -> None:
        self._store = store
        self._homes = homes
        self._rules = rules
        self._pending: set[SessionId] = set()
        self._pass_lock = threading.Lock()

    def add(self, session_id: SessionId) -> None:
        """Remember a session whose snapshot has failed."""
        self._pending.add(session_id)

    def retry(self) -> None:
        """Try each session once, unless the outage continues."""
        with self._pass_lock:
            for session_id in self._pending.copy():
                self._pending.discard(session_id)  # First, because another attempt may add it during the save.
                try:
                    if not self._save(session_id):
                        self.add(session_id)
                except Unavailable as error:
                    log.debug("session %s is still unsaved: %s", session_id, error)
                    self.add(session_id)
                    return
                except OahError as error:  # Only the session's next run can change that, as with a size limit.
                    log.warning("session %s stays unsaved: %s", session_id, error)

    def _save(self, session_id: SessionId) -> bool:
        """Return False if the session is in use, and needs another try."""
        store = self._store
        if store.owners.get_owners([session_id]):
            return False
        session = store.sessions.get_session(session_id, None)
        rules = self._rules(session.lane.profile)
        if rules is None or session.home is None or not session.home.unsaved:
            return True

        def is_idle() -> bool:
            is_owned = store.owners.get_owners([session_id])
            return not is_owned and store.sessions.get_session(session_id, None).home == session.home

        saved = self._homes.save_again(session, rules, is_idle=is_idle)
        return saved is not None and store.conversations.replace_idle_home(session_id, session.home, saved)
