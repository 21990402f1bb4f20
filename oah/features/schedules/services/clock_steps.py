"""Correct the next fire times that a step of the database's clock has left too far ahead. The leader runs this task.

A schedule that fires or changes while the clock is ahead stores a next time from that wrong clock. After the clock has
been corrected, the schedule would be silent until then.
"""

import logging
from dataclasses import dataclass
from datetime import datetime
from functools import cache, partial

from oah.errors import InvalidRequest
from oah.features.schedules.rules.firing import find_unfired_time
from oah.features.schedules.services.cron_times import CronSimTimes
from oah.features.schedules.services.scheduler import MAX_STORED_FIRINGS
from oah.features.schedules.sql.firings import FiringRepository
from oah.features.schedules.sql.records import NextFiring
from oah.ports.telemetry import Telemetry

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class NextTimeCorrector:
    """Moves a schedule's next time back if its expression has an earlier time that has produced no run."""

    store: FiringRepository
    times: CronSimTimes
    telemetry: Telemetry

    def __call__(self) -> None:
        """Check all schedules that are not paused. Raises `Unavailable`."""
        now, stored = self.store.list_next_firings()
        find_next = cache(partial(self._find_next, after=now))
        for each in stored:
            first = find_next(each.cron, each.timezone)
            if first is not None and first < each.next_at:
                self._correct(each, first)

    def _correct(self, stored: NextFiring, first: datetime) -> None:
        history = self.store.firings(stored.schedule_id, limit=MAX_STORED_FIRINGS)
        corrected = find_unfired_time(first, history, partial(self._find_next, stored.cron, stored.timezone))
        if corrected is None or corrected >= stored.next_at or not self.store.move_back(stored, to=corrected):
            return
        self.telemetry.count("oah_schedule_corrections_total")
        log.warning(
            "the next time of schedule %s was too far ahead, probably after a clock step: moved it from %s to %s",
            stored.name,
            stored.next_at.isoformat(),
            corrected.isoformat(),
        )

    def _find_next(self, cron: str, timezone: str, after: datetime) -> datetime | None:
        try:
            return self.times.next(cron, timezone, after=after)
        except InvalidRequest:  # The scheduler reports this when the schedule is due.
            return None
