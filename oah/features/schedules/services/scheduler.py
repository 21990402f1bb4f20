"""Submit runs for schedules that are due. The leader runs this task.

One transaction creates the run and advances the schedule, so a fire time never produces two runs, even with two
leaders.
"""

import contextlib
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from itertools import count

from oah.core.model.access.actor import of_schedule
from oah.errors import Conflict, InvalidRequest, RequestError
from oah.features.schedules.model import Firing, FiringOutcome, Schedule, build_refused_firing
from oah.features.schedules.rules.firing import FiringPlan, ScheduleRules, ScheduleView, plan_firing
from oah.features.schedules.services.definitions import ScheduleService
from oah.features.schedules.sql.firings import FiringRepository
from oah.features.schedules.sql.records import DueRun, DueSchedule
from oah.ports.store.changes import DueChange
from oah.ports.telemetry import Telemetry
from oah.services.runs.cancel import cancel_many

log = logging.getLogger(__name__)

BATCH_SIZE = 25
"""Schedules per pass."""

MAX_STORED_FIRINGS = 1_000
"""Firing records retained per schedule."""

MAX_COUNTED_MISSES = 1_000
"""Maximum missed fire times counted exactly. Larger counts are reported as "more than" this."""


@dataclass(slots=True)
class Backlog:
    """Start times of the first and last pass in a sequence of full batches."""

    first: datetime | None = None
    last: datetime | None = None

    def since(self, now: datetime, longest: timedelta) -> datetime:
        """Record a pass and return when the backlog began. A gap longer than `longest` starts a new backlog."""
        if self.first is None or self.last is None or now - self.last > longest:
            self.first = now
        self.last = now
        return self.first


@dataclass(frozen=True, slots=True)
class CronScheduler:
    """Fires due schedules. If several passes run concurrently, only one records each firing."""

    service: ScheduleService
    telemetry: Telemetry
    rules: ScheduleRules = field(default_factory=ScheduleRules)
    backlog: Backlog = field(default_factory=Backlog)

    def __call__(self, should_continue: Callable[[], bool] = lambda: True) -> bool:
        """Fire one batch and return whether more may be due. Raises `Unavailable`."""
        now, due = self.service.store.open(FiringRepository).list_due_schedules(limit=BATCH_SIZE)
        since = self.backlog.since(now, self.rules.catch_up)
        more = len(due) == BATCH_SIZE
        for each in due:
            if not should_continue():
                more = False
                break
            self._fire(each, now, since)
        if not more:
            self.backlog.first = None
        return self.service.changes.advance(should_continue=should_continue) or more

    def _fire(self, found: DueSchedule, now: datetime, since: datetime) -> None:
        """Fire one schedule. Lateness is measured at `since`, so a backlog does not cause missed firings."""
        schedule, times = found.schedule, self.service.times
        assert schedule.next_at is not None  # due schedules have a fire time
        try:
            latest = times.latest(schedule.cron, schedule.timezone, at=now) or schedule.next_at
            following = times.next(schedule.cron, schedule.timezone, after=max(latest, schedule.next_at, now))
        except InvalidRequest as error:  # the release or time zone data changed since it was saved
            log.warning("schedule %s will no longer fire: %s", schedule.name, error.message)
            self._record_firings(
                schedule, [build_refused_firing(schedule, schedule.next_at, error)], None, following=None
            )
            return
        latest = max(latest, schedule.next_at)
        view = ScheduleView(schedule.next_at, latest, since, schedule.overlap, bool(found.unfinished), found.stopped_at)
        decision = plan_firing(view, self.rules)
        by = of_schedule(schedule.name)
        if decision.cancel and not self._cancel(found, by=by):
            return  # The schedule is due again once its runs have stopped.
        firings, due = self._summarize_missed(schedule, decision, view), None
        if decision.skip is not None:
            firings.append(
                _build_firing(schedule, decision.skip, FiringOutcome.SKIPPED, f"{found.unfinished[0]} has not ended")
            )
        if decision.fire is not None:
            try:
                due = self.service.prepare_firing(schedule, decision.fire, by=by)
            except RequestError as error:
                firings.append(build_refused_firing(schedule, decision.fire, error))
        with contextlib.suppress(Conflict):  # The key has moved, so the next pass finds its new session.
            self._record_firings(schedule, firings, due, following=following)

    def _record_firings(
        self,
        schedule: Schedule,
        firings: Sequence[Firing],
        due: DueRun | DueChange | None,
        *,
        following: datetime | None,
    ) -> None:
        fired = self.service.store.open(FiringRepository).fire(
            schedule, firings, due=due, next_at=following, limits=self.service.limits, keep=MAX_STORED_FIRINGS
        )
        if fired is None:
            return
        if fired.accepted is not None:
            self.service.enqueue(fired.accepted)
        for firing in fired.firings:
            self.telemetry.count("oah_schedule_firings_total", outcome=str(firing.outcome))
            log.info("schedule %s at %s: %s", schedule.name, firing.fire_at.isoformat(), firing.outcome)

    def _cancel(self, found: DueSchedule, *, by: str) -> bool:
        """Cancel a schedule's unfinished runs, and return whether they have all ended."""
        service = self.service
        replies = cancel_many(service.store, service.broker, service.epoch(), found.unfinished, None, by=by)
        return all(reply.run.status.terminal for reply in replies.values())

    def _summarize_missed(self, schedule: Schedule, decision: FiringPlan, view: ScheduleView) -> list[Firing]:
        if decision.missed is None:
            return []
        last = view.latest if decision.fire is None and decision.skip is None else None
        missed, at, reached_end = 0, decision.missed, False
        for missed in count(1):
            following = self.service.times.next(schedule.cron, schedule.timezone, after=at)
            reached_end = following is None or following > view.latest or (last is None and following == view.latest)
            if reached_end or missed == MAX_COUNTED_MISSES:
                break
            assert following is not None
            at = following
        detail = "1 fire time" if missed == 1 else f"{missed} fire times"
        detail = f"{detail}, the last at {at.isoformat()}" if reached_end else f"more than {detail}"
        return [_build_firing(schedule, decision.missed, FiringOutcome.MISSED, detail)]


def _build_firing(schedule: Schedule, fire_at: datetime, outcome: FiringOutcome, detail: str) -> Firing:
    return Firing(schedule_id=schedule.id, fire_at=fire_at, outcome=outcome, detail=detail)
