"""Repeat the snapshots that an outage of the blob store has prevented.

A retry takes no lease. It saves only a session that has no owner, or whose agent is idle on this worker. SQL accepts
the result only if that is still so.

Retries happen every few seconds while no run is active, and for a limited time before an orderly exit. A warm agent
keeps its session during the outage, unless that has lasted for two checks of the store and another worker is ready.
"""

import logging
import threading
from collections.abc import Callable
from contextlib import ExitStack

from oah.core.model.ids import ClaimToken, SessionId
from oah.core.model.sessions.session import SessionState
from oah.core.model.storage.home import HomeRules, SessionHome
from oah.errors import OahError, Unavailable
from oah.ports.homes import Homes
from oah.ports.store.store import Store
from oah.worker.state.warm_agents import WarmAgents

log = logging.getLogger(__name__)


class UnsavedFiles:
    """The sessions whose last snapshot on this worker's disk has failed. Thread-safe; one pass runs at a time.

    The first pass also takes over the sessions that earlier workers left unsaved on this disk, whose storage ID is
    `place`.
    """

    def __init__(
        self,
        store: Store,
        homes: Homes,
        rules: Callable[[str], HomeRules | None],
        *,
        warm_agents: WarmAgents,
        place: str | None,
    ) -> None:
        self._store = store
        self._homes = homes
        self._rules = rules
        self._warm_agents = warm_agents
        self._unsearched_place = place
        self._pending: set[SessionId] = set()
        self._pass_lock = threading.Lock()

    def add(self, session_id: SessionId) -> None:
        """Remember a session whose snapshot has failed."""
        self._pending.add(session_id)

    def is_waiting(self) -> bool:
        """Return whether a snapshot is being taken, or may still succeed."""
        return bool(self._pending) or self._pass_lock.locked()

    def retry(self) -> None:
        """Retry each failed snapshot once, stopping early if the blob store or SQL is unavailable."""
        with self._pass_lock:
            try:
                self._add_inherited()
            except Unavailable as error:
                log.debug("cannot list the unsaved sessions: %s", error)
                return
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

    def _add_inherited(self) -> None:
        cursor = None
        while self._unsearched_place is not None:
            page = self._store.sessions.list_sessions(None, state=SessionState.OPEN, file_warnings=True, cursor=cursor)
            for session in page.items:
                if session.home is not None and session.home.unsaved and session.home.place == self._unsearched_place:
                    self.add(session.id)
            cursor = page.next_cursor
            if cursor is None:
                self._unsearched_place = None

    def _save(self, session_id: SessionId) -> bool:
        """Try again to save a session's snapshot. Return False if the session is in use and needs another try."""
        store = self._store
        if session_id not in self._warm_agents and store.owners.get_owners([session_id]):
            return False
        session = store.sessions.get_session(session_id, None)
        home = session.home
        rules = self._rules(session.lane.profile)
        if rules is None or home is None or not home.unsaved:
            return True
        token: ClaimToken | None = None

        def is_idle() -> bool:
            # The hold begins only here, so that the session's next run does not wait while the blob store is probed.
            nonlocal token
            token = held.enter_context(self._warm_agents.hold(session_id))
            owners = store.owners.get_owners([session_id])
            is_parked_here = all(each.parked and each.token == token for each in owners)
            return is_parked_here and store.sessions.get_session(session_id, None).home == home

        def record(saved: SessionHome) -> bool:
            return store.conversations.replace_idle_home(session_id, home, saved, parked=token)

        with ExitStack() as held:
            return self._homes.save_again(session, rules, is_idle=is_idle, record=record)
