"""Decide when a schedule that produces no runs is a problem."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta

from oah.core.model.fleet.problem import DetectedProblem, ProblemKind
from oah.core.model.ids import RunId
from oah.core.policy.monitoring.problems import format_command
from oah.features.schedules.model import FiringOutcome

MIN_SKIPS = 3
MIN_SKIPPING_TIME = timedelta(minutes=15)
"""Skipping is the default for a run that outlasts its interval, so only a long series of skips is a problem."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FruitlessFirings:
    """A schedule's firings since it last produced a run or was changed. The schedule is not paused.

    Attributes:
        since: The fire time of the first one.
        outcome: The outcome of the latest one.
        detail: The explanation of the latest one.
        last_run: The schedule's latest run, if it has had one.
        has_webhook: Whether a webhook fires the schedule. Its skips are not due to a run, and it cannot be triggered.
    """

    schedule_id: str
    name: str
    workspace: str
    count: int
    since: datetime
    outcome: FiringOutcome
    detail: str | None
    last_run: RunId | None
    has_webhook: bool = False


def find_stalled_schedules(found: Iterable[FruitlessFirings], now: datetime) -> Iterator[DetectedProblem]:
    """Yield a problem for each schedule whose latest firing was refused or missed, or that keeps skipping."""
    for each in found:
        is_skipping = each.outcome is FiringOutcome.SKIPPED
        if is_skipping and (each.count < MIN_SKIPS or now - each.since < MIN_SKIPPING_TIME):
            continue
        if is_skipping and each.last_run is not None and not each.has_webhook:
            diagnosis = format_command("run", "show", each.last_run)
        else:
            diagnosis = format_command("schedule", "firings", each.schedule_id)
        remedies = () if each.has_webhook else (format_command("schedule", "trigger", each.schedule_id),)
        yield DetectedProblem(
            kind=ProblemKind.STALLED_SCHEDULE,
            cause=each.outcome.value,
            culprit=each.name,
            workspace=each.workspace,
            since=each.since,
            runs=each.count,
            summary=f"schedule {each.name} in workspace {each.workspace} produced no run in its last {each.count} "
            f"firing(s). The latest was {each.outcome}: {each.detail or 'no reason is recorded'}",
            commands=(diagnosis, *remedies),
        )
