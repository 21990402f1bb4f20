"""Delete the directories of closed sessions after their retention period, and those of erased ones at once.

A session cannot be reopened after that period, and one without an owner has no running agent. A directory with no
session row is deleted only if the database has recorded that it deleted the row. Any other may belong to another
database, or to a newer copy of this one.
"""

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from oah.core.model.ids import SessionId
from oah.ports.homes import SessionDirectory, SessionDirectoryCleaner
from oah.ports.store.maintenance.erasures import ErasureStore
from oah.ports.store.maintenance.retention import RetentionStore
from oah.ports.telemetry import Telemetry

log = logging.getLogger(__name__)


@dataclass(slots=True)
class HomeCleanup:
    """Deletes the directories of the sessions that closed more than `age` ago. An `age` of None disables cleanup.

    Each call checks `window` sessions at a time, for as long as it finds expired ones.
    """

    store: RetentionStore
    at: SessionDirectoryCleaner
    telemetry: Telemetry
    age: timedelta | None
    window: int = 64
    _reported: set[SessionId] = field(default_factory=set)

    def __call__(self) -> int:
        """Return the number of sessions cleaned up. After `Unavailable`, the next pass moves on to other sessions."""
        if self.age is None:
            return 0
        total = 0
        while found := self.at.next_batch(self.window):
            removed = self._remove_expired(found, self.age)
            total += removed
            if not removed or len(found) < self.window:
                break
        return total

    def _remove_expired(self, found: Sequence[SessionDirectory], age: timedelta) -> int:
        expired = self.store.find_removable_sessions([each.session_id for each in found], age)
        old = {each.session_id for each in found if each.age >= age}
        self._report_unknown(expired.unknown & old)
        to_remove = expired.closed | (expired.deleted & old)
        removed = sum(self.at.remove(session_id) for session_id in sorted(to_remove))
        if removed:
            self.telemetry.count("oah_pruned_total", removed, what="directories")
        return removed

    def _report_unknown(self, session_ids: frozenset[SessionId]) -> None:
        if new := session_ids - self._reported:
            self._reported |= new
            self.telemetry.count("oah_unknown_directories_total", len(new))
            log.warning(
                "keeping the directories of sessions that the database does not know: %s", " ".join(sorted(new))
            )


@dataclass(slots=True)
class ErasedHomeCleanup:
    """Deletes the directories of erased sessions, when the process starts and after each further erasure.

    `forget` deletes any other record of a session on this disk.
    """

    store: ErasureStore
    at: SessionDirectoryCleaner
    telemetry: Telemetry
    forget: Callable[[SessionId], None]
    _handled: datetime | None = None

    def __call__(self) -> int:
        """Return the number of sessions cleaned up. Raises `Unavailable`."""
        latest = self.store.read_last_finish()
        if latest is None:
            return 0
        erased = [] if latest == self._handled else self.store.find_erased(self.at.list_all())
        removed = [session_id for session_id in erased if self.at.remove(session_id, discards_work=True)]
        for session_id in removed:
            self.forget(session_id)
        if removed:
            self.telemetry.count("oah_pruned_total", len(removed), what="directories")
        if removed == erased:
            self._handled = latest
        return len(removed)
