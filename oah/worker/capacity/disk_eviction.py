"""Free a worker's disk by evicting the directories of idle sessions, least recently used first.

With less than 1 GiB free, the warm agents of large sessions are closed too, so that their directories become idle.

If the blob store is on the same disk, the snapshots of evicted sessions still take space there.
"""

import functools
import itertools
import logging
import threading
from collections.abc import Callable, Collection
from dataclasses import dataclass, field

from oah.core.model.ids import SessionId
from oah.core.model.sessions.session import HoldReason
from oah.core.model.storage.home import HomeRules
from oah.core.policy.fleet.pressure import Resource, Usage
from oah.errors import NotFound, Unavailable
from oah.ports.clock import Clock
from oah.ports.homes import Homes
from oah.ports.spare_directories import SpareDirectories
from oah.ports.store.store import Store
from oah.ports.telemetry import Telemetry

log = logging.getLogger(__name__)
_SIGNIFICANT_SHARE = 0.1
"""A warm agent is closed to free disk space only if its session uses more than this fraction of the free space."""
_RETRY_SECONDS = 30
"""Wait before examining a directory again that could not be evicted."""


@dataclass(slots=True, kw_only=True)
class DiskEviction:
    """Deletes idle sessions' directories that a snapshot can restore.

    Thread-safe: only one pass runs at a time, and other callers wait for it.
    """

    store: Store
    homes: Homes
    rules: Callable[[str], HomeRules | None]
    needs_space: Callable[[], bool]
    spares: SpareDirectories
    clock: Clock
    telemetry: Telemetry
    _lock: threading.Lock = field(default_factory=threading.Lock)
    _retry_at: dict[SessionId, float] = field(default_factory=dict)

    def __call__(self) -> bool:
        """Evict until the disk has enough space, and return whether it has. Spare directories go first."""
        self.spares.release_space()
        if not self.needs_space():
            return True
        with self._lock:
            try:
                self._run_pass()
            except Unavailable as error:
                log.warning("cannot evict session directories: %s", error)
        return not self.needs_space()

    def _run_pass(self) -> None:
        now = self.clock.monotonic()
        self._retry_at = {session_id: due for session_id, due in self._retry_at.items() if due > now}
        candidates = (each for each in self.homes.least_recently_used() if each not in self._retry_at)
        borrowed = functools.cache(self.store.conversations.find_borrowed_directories)
        for session_id in itertools.takewhile(lambda _: self.needs_space(), candidates):
            if self.store.owners.get_owners([session_id]):
                continue
            if self._evict(session_id, borrowed()):
                self.telemetry.count("oah_directories_evicted_total")
            else:
                self._retry_at[session_id] = now + _RETRY_SECONDS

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


def must_free_directories(
    session_id: SessionId, *, homes: Homes, machine: Callable[[], Usage], free_disk_space: Callable[[], bool]
) -> bool:
    """Return whether a nearly full disk needs this session's space more than the session needs a warm agent."""
    if free_disk_space():
        return False
    usage = machine()
    if usage.has_room_for_a_run(Resource.DISK):
        return False
    return homes.disk_usage(session_id) > (usage.disk_free or 0) * _SIGNIFICANT_SHARE
