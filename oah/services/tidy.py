"""Tidy: take away what sessions that are over have left in directories.

SQL says which are over: closed for long and without an owner, so no agent of theirs lives; a closed session never
opens again. What no row tells of any more goes when it is as old itself, so that a database that was put back to an
older state costs no home that is young.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta

from oah.ports.homes import SessionDirectoryCleaner
from oah.ports.retention import RetentionStore
from oah.ports.telemetry import Telemetry


@dataclass(slots=True)
class HomeCleanup:
    """``window`` sessions at a time. ``age`` None: everything stays."""

    store: RetentionStore
    at: SessionDirectoryCleaner
    telemetry: Telemetry
    age: timedelta | None
    window: int = 64

    def __call__(self) -> int:
        """One pass; how many sessions went. Raises Unavailable: the next pass looks at others first."""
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
