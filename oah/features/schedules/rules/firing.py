"""Decide how to fire a schedule that is due.

Only the latest past fire time can produce a run, and only within the catch-up window. The others are recorded as
missed. Times come from the database clock.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta

from oah.core.model.runs.overlap import Overlap
from oah.features.schedules.model import WITH_RUN, Firing


@dataclass(frozen=True, slots=True)
class ScheduleRules:
    """`catch_up` is the maximum delay after which a fire time still produces a run."""

    catch_up: timedelta = timedelta(minutes=1)


@dataclass(frozen=True, slots=True)
class ScheduleView:
    """State of a due schedule.

    Attributes:
        due: The fire time stored on the schedule.
        latest: The most recent past fire time, at or after `due`.
        now: When the scheduler started this pass.
        is_busy: Whether one of the schedule's runs is unfinished.
        stopped_at: When the last of its cancelled runs stopped. A firing that has waited for that is not late.
    """

    due: datetime
    latest: datetime
    now: datetime
    overlap: Overlap
    is_busy: bool = False
    stopped_at: datetime | None = None


@dataclass(frozen=True, slots=True)
class FiringPlan:
    """The actions to take for a due schedule.

    Attributes:
        missed: The first missed fire time, if any.
        fire: The fire time to submit a run for.
        skip: The fire time skipped because an earlier run has not ended.
        cancel: Whether to cancel the earlier runs first. The firing then waits until they have stopped.
    """

    missed: datetime | None = None
    fire: datetime | None = None
    skip: datetime | None = None
    cancel: bool = False


def plan_firing(view: ScheduleView, rules: ScheduleRules) -> FiringPlan:
    """Apply the catch-up window and overlap policy to a due schedule."""
    late = view.now - max(view.latest, view.stopped_at or view.latest) > rules.catch_up
    missed = view.due if late or view.latest > view.due else None
    if late:
        return FiringPlan(missed=missed)
    if view.is_busy and view.overlap is Overlap.SKIP:
        return FiringPlan(missed=missed, skip=view.latest)
    return FiringPlan(missed=missed, fire=view.latest, cancel=view.is_busy and view.overlap is Overlap.CANCEL_PREVIOUS)


def find_unfired_time(
    first: datetime, history: Iterable[Firing], find_next: Callable[[datetime], datetime | None]
) -> datetime | None:
    """Return the earliest fire time from `first` on that has not produced a run, or None if there is none.

    A future time has a run if it fired while the clock was ahead.
    """
    fired = {each.fire_at for each in history if each.outcome in WITH_RUN}
    found: datetime | None = first
    while found is not None and found in fired:
        found = find_next(found)
    return found
