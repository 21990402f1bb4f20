"""Delete the directories of closed sessions after their retention period.

A session cannot be reopened after that period, and one without an owner has no running agent. A directory with no
session row is deleted only once it is that old itself, so restoring an older database does not destroy recent homes.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta

from oah.ports.homes import SessionDirectoryCleaner
from oah.ports.store.retention import RetentionStore
from oah.ports.telemetry import Telemetry


@dataclass(slots=True)
class HomeCleanup:
    """Checks `window` sessions per pass. An `age` of None disables cleanup."""

    store: RetentionStore
    at: SessionDirectoryCleaner
    telemetry: Telemetry
    age: timedelta | None
    window: int = 64

    def __call__(self) -> int:
        """Return the number of sessions cleaned up. After `Unavailable`, the next pass moves on to other sessions."""
        if self.age is None:
            return 0
        self.at.empty_trash()
        found = self.at.next_batch(self.window)
        if not found:
            return 0
        expired = self.store.find_removable_sessions([each.session_id for each in found], self.age)
        old = {each.session_id for each in found if each.age >= self.age}
        to_remove = expired.closed | (expired.unknown & old)
        removed = sum(self.at.remove(session_id) for session_id in sorted(to_remove))
        if removed:
            self.telemetry.count("oah_pruned_total", removed, what="directories")
        return removed
