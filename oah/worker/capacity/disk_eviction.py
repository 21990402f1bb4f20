"""Free a worker's disk by evicting the directories of idle sessions, least recently used first."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Collection
from dataclasses import dataclass, field

from oah.core.model.home import HomeRules
from oah.core.model.ids import SessionId
from oah.core.model.session import HoldReason
from oah.errors import NotFound, Unavailable
from oah.ports.clock import Clock
from oah.ports.homes import Homes
from oah.ports.store.protocol import Store
from oah.ports.telemetry import Telemetry

log = logging.getLogger(__name__)
_REST_FACTOR = 20
"""After a pass that frees nothing, wait this many times as long as it took."""


@dataclass(slots=True, kw_only=True)
class DiskEviction:
    """Thread-safe. A caller waits for a pass that is in progress."""

    store: Store
    homes: Homes
    rules: Callable[[str], HomeRules | None]
    needs_space: Callable[[], bool]
    clock: Clock
    telemetry: Telemetry
    _lock: threading.Lock = field(default_factory=threading.Lock)
    _next_pass: float = 0.0

    def __call__(self) -> bool:
        """Evict until the disk has enough space, and return whether it has."""
        if not self.needs_space():
            return True
        with self._lock:
            started = self.clock.monotonic()
            if started >= self._next_pass and not self._run_pass() and self.needs_space():
                self._next_pass = started + (self.clock.monotonic() - started) * _REST_FACTOR
        return not self.needs_space()

    def _run_pass(self) -> int:
        count = 0
        try:
            candidates = self.homes.least_recently_used()
            borrowed = self.store.conversations.find_borrowed_directories() if candidates else ()
            for session_id in candidates:
                if not self.needs_space():
                    break
                count += self._evict(session_id, borrowed)
        except Unavailable as error:
            log.warning("cannot evict session directories: %s", error)
        self.telemetry.count("oah_directories_evicted_total", count)
        return count

    def _evict(self, session_id: SessionId, borrowed: Collection[SessionId]) -> bool:
        try:
            session = self.store.sessions.get_session(session_id, None)
        except NotFound:
            return False
        rules = self.rules(session.lane.profile)
        if rules is None or session_id in borrowed or HoldReason.UNKILLABLE in session.holds:
            return False

        def is_idle() -> bool:
            owned = self.store.owners.get_owners([session_id])
            return not owned and self.store.sessions.get_session(session_id, None).home == session.home

        return self.homes.evict(session, rules, is_idle=is_idle)
