"""Choose the workers to remove during scale-down, and decide when removal is safe.

A selected worker stops accepting runs and is removed once both its report and the store show that it has no work. A
worker that has stopped reporting is removed after a timeout, if the store shows that it owns no sessions. Missing
information alone never justifies removal. A worker stays while it has the only copy of a sleeping run's files.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from enum import IntEnum
from itertools import takewhile

from oah.core.model.fleet.worker import WorkerReport, WorkerUse
from oah.core.model.scaling.scale_down import PendingRemoval


@dataclass(frozen=True, slots=True, kw_only=True)
class ScaleDownRules:
    """Scale-down timeouts.

    A worker that has not reported for `missing` is presumed lost. A selected worker that is still busy after `patience`
    is kept if an idle worker can be removed instead.
    """

    missing: timedelta = timedelta(seconds=60)
    patience: timedelta = timedelta(seconds=30)


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """A worker of the scale target.

    If `report` is None, the worker has not reported for `silent`. `chosen` is the time since it was selected for
    removal. `tied` means that a sleeping run can wake only on this worker's host.
    """

    name: str
    report: WorkerReport | None = None
    silent: timedelta = timedelta(0)
    removal: PendingRemoval | None = None
    chosen: timedelta = timedelta(0)
    tied: bool = False

    @property
    def is_unschedulable(self) -> bool:
        """Whether the worker is cordoned or draining."""
        return self.report is not None and (self.report.cordoned or self.report.draining)

    @property
    def idle(self) -> bool:
        """Whether the worker reports no running or waiting run. A single-use worker must also have no session."""
        has_session = self.use is not None and self.use.has_session
        return self.report is not None and not (self.report.holds_runs or has_session)

    @property
    def use(self) -> WorkerUse | None:
        """The stage of a single-use worker that reports."""
        return None if self.report is None else self.report.use


class _Rank(IntEnum):
    """Removal preference. Lower ranks are removed first."""

    REMOVING = 0
    SICK = 1
    GOING = 2
    OUT = 3
    """Already cordoned or draining, so removing it loses no capacity."""
    IDLE = 4
    STUCK = 5
    BUSY = 6
    WAITING = 7
    """Has a waiting run, so its drain may last until a person answers."""
    TIED = 8
    """Has the files of a sleeping run, which a drain cannot move."""


def rank_for_removal(members: Sequence[Member], rules: ScaleDownRules) -> list[str]:
    """Return worker names in removal order, omitting workers whose state is not yet known.

    Ties go to the fewest used slots, then the fewest warm agents, then the newest worker.
    """
    known = [(rank, member) for member in members if (rank := _rank(member, rules)) is not None]
    return [member.name for _, member in sorted(known, key=lambda each: (each[0], *_tiebreak_key(each[1])))]


def can_remove(member: Member, rules: ScaleDownRules, *, owns: bool, has_run: bool) -> bool:
    """Return whether a selected worker can be removed safely.

    `owns` means that the store lists sessions owned by it, and `has_run` that one has an active run. Warm agents do not
    block removal, because their sessions can continue elsewhere.
    """
    if member.removal is None:
        return False
    if member.report is None:
        return member.silent >= rules.missing and not owns
    return member.is_unschedulable and member.idle and not has_run and not member.tied


def list_spent(members: Sequence[Member], rules: ScaleDownRules) -> list[str]:
    """Return the names of the single-use workers that have finished their session and must be replaced.

    A worker that a scale-down has selected is left out until `rules.patience` has passed.
    """
    spent = (member for member in members if member.use is WorkerUse.SPENT)
    return [member.name for member in spent if member.removal is None or member.chosen >= rules.patience]


def count_kept(members: Sequence[Member], order: Sequence[str]) -> int:
    """Return the smallest pool size that keeps every `tied` worker, if workers are removed in the given order.

    A worker is tied if a sleeping run can wake only on its host.
    """
    tied = {member.name for member in members if member.tied}
    return len(members) - len(list(takewhile(lambda name: name not in tied, order))) if tied else 0


def _rank(member: Member, rules: ScaleDownRules) -> _Rank | None:
    if member.tied or member.use is WorkerUse.UNSAVED:
        return _Rank.TIED
    if member.removal is not None:
        return _rank_pending_removal(member, member.removal, rules)
    if member.report is None:
        return _Rank.SICK if member.silent >= rules.missing else None
    if member.is_unschedulable or member.use is WorkerUse.SPENT:
        return _Rank.OUT
    if member.report.waiting:
        return _Rank.WAITING
    return _Rank.IDLE if member.idle else _Rank.BUSY


def _rank_pending_removal(member: Member, removal: PendingRemoval, rules: ScaleDownRules) -> _Rank:
    if removal.removing:
        return _Rank.REMOVING
    if member.report is not None and not member.idle and member.chosen >= rules.patience:
        return _Rank.STUCK
    return _Rank.GOING


def _tiebreak_key(member: Member) -> tuple[int, int, float, str]:
    report = member.report
    if report is None:
        return 0, 0, 0.0, member.name
    return report.used_slots, report.parked, -report.started_at.timestamp(), member.name
