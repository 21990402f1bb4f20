"""Compute the next step of a rolling restart.

The workers to restart are the rollout's *members*, and a member's *successor* is the new process with the same name and
host. A batch starts only after every member in the previous batch has a successor that stayed healthy for the settle
period. Disappearing from the registry does not count as a restart. The first failure ends the rollout, and the
remaining workers keep serving.

The first step announces the rollout to all members. From then on, members do not claim the runs that the rollout
interrupts. Workers that have already restarted take those, so that they are not interrupted again. New runs go to all
workers throughout.

Persistent operator cordons carry over to successors independently of the rollout. Other cordons end with their worker.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from oah.core.model.fleet.drain import AtDeadline
from oah.core.model.fleet.rollout import Member, Rollout, RolloutRules, RolloutState, Stage
from oah.core.model.fleet.worker import WorkerReport, WorkerState
from oah.core.model.ids import WorkerId

EXIT_GRACE = timedelta(minutes=2)
"""Time after the drain deadline for a worker to stop its agents, record outcomes and exit."""
ASSUMED_DRAIN_DEADLINE = timedelta(hours=1)
"""Assumed drain deadline when the rollout leaves it to the worker's settings."""
MISSING_WORKER_TIMEOUT = timedelta(seconds=60)
"""A pending worker missing from the registry for this long is skipped, as after a scale-down.

A successor that has served may be missing for this long, or for the health timeout if that is shorter.
"""
DRAIN_RESEND_INTERVAL = timedelta(seconds=5)
"""Delay before resending the drain command to a worker that does not report draining."""
RELEASED_RUN_WAIT = timedelta(seconds=30)
"""How long a released run waits for a restarted worker before any worker may take it."""
SERVING = (WorkerState.IDLE, WorkerState.BUSY)
_BEFORE_RESTART = (Stage.PENDING, Stage.DRAINING, Stage.STARTING)
"""Stages in which the old worker may still run. A gap in the registry can make it appear to have exited."""


@dataclass(frozen=True, slots=True)
class RolloutStep:
    """The updated rollout and the worker commands to write in the same transaction."""

    rollout: Rollout
    drain: tuple[WorkerId, ...] = ()
    cordon: tuple[WorkerId, ...] = ()
    uncordon: tuple[WorkerId, ...] = ()
    announce: tuple[WorkerId, ...] = ()


def build_members(reports: Iterable[WorkerReport]) -> tuple[Member, ...]:
    """Build rollout members from the latest incarnation of each worker, sorted by name."""
    latest: dict[tuple[str, str], WorkerReport] = {}
    for report in sorted(reports, key=lambda each: each.started_at):
        latest[report.host, report.name] = report
    return tuple(_build_member(latest[key]) for key in sorted(latest, key=lambda key: (key[1], key[0])))


def _build_member(report: WorkerReport) -> Member:
    reason = "the worker is embedded in an API process, which a drain does not restart" if report.embedded else None
    return Member(
        report.id,
        report.name,
        report.host,
        report.version,
        report.profiles,
        cordoned=_has_transient_cordon(report) and not report.draining,
        stage=Stage.SKIPPED if report.embedded else Stage.PENDING,
        reason=reason,
    )


def _has_transient_cordon(report: WorkerReport) -> bool:
    """Return whether the worker has a cordon that ends when it restarts."""
    return report.cordoned and report.cordon is None


def advance(rollout: Rollout, alive: Sequence[WorkerReport], now: datetime) -> RolloutStep:
    """Compute a running rollout's next step from all registered workers and the database time."""
    planner = _RolloutPlanner(rollout.rules, alive, now)
    members = tuple(planner.advance_member(member) for member in rollout.members)
    failed = next((member for member in members if member.stage is Stage.FAILED), None)
    if failed is not None:
        error = f"{failed.name} on {failed.host}: {failed.reason}"
        return end(replace(rollout, members=members), RolloutState.FAILED, error, alive, now)
    if not any(member.stage.in_progress for member in members):
        members = planner.start_next_batch(members)
    updated = replace(rollout, members=members)
    if all(member.stage in (Stage.DONE, Stage.SKIPPED) for member in members):
        updated = replace(updated, state=RolloutState.COMPLETED, ended_at=now)
    announce = () if rollout.revision else tuple(each.worker_id for each in members if each.stage in _BEFORE_RESTART)
    return RolloutStep(updated, drain=tuple(planner.drain), announce=announce)


def awaits_restart(rollout: Rollout, worker_id: WorkerId) -> bool:
    """Return whether a running rollout has yet to see the worker replaced."""
    return any(member.worker_id == worker_id and member.stage in _BEFORE_RESTART for member in rollout.members)


def end(rollout: Rollout, state: RolloutState, error: str, alive: Sequence[WorkerReport], now: datetime) -> RolloutStep:
    """End a rollout and cancel the drains of workers that are not yet stopping."""
    reports = {report.id: report for report in alive}

    def can_go_on(member: Member) -> bool:
        report = reports.get(member.worker_id)
        return member.stage is Stage.DRAINING and report is not None and report.state is not WorkerState.STOPPING

    released = [member for member in rollout.members if can_go_on(member)]
    members = tuple(
        replace(member, stage=Stage.RELEASED, since=now) if member in released else member for member in rollout.members
    )
    ended = replace(rollout, members=members, state=state, error=error, ended_at=now)
    return RolloutStep(
        ended,
        uncordon=tuple(member.worker_id for member in released),
        cordon=tuple(member.worker_id for member in released if member.cordoned),
    )


class _RolloutPlanner:
    """Advances rollout members against a registry snapshot and collects the workers to drain."""

    def __init__(self, rules: RolloutRules, alive: Sequence[WorkerReport], now: datetime) -> None:
        self._rules = rules
        self._now = now
        self._by_id: Mapping[str, WorkerReport] = {report.id: report for report in alive}
        self._latest: dict[tuple[str, str], WorkerReport] = {}
        for report in sorted(alive, key=lambda each: each.started_at):
            self._latest[report.host, report.name] = report
        self.drain: list[WorkerId] = []

    def advance_member(self, member: Member) -> Member:
        """Return the member with its stage updated."""
        match member.stage:
            case Stage.DRAINING:
                return self._advance_draining(member)
            case Stage.STARTING:
                return self._advance_starting(member)
            case Stage.SETTLING:
                return self._advance_settling(member)
            case Stage.PENDING if member.since is not None and member.worker_id in self._by_id:
                return replace(member, since=None)  # back in the registry
            case _:
                return member

    def start_next_batch(self, members: tuple[Member, ...]) -> tuple[Member, ...]:
        """Start pending members, in order, until the batch is full."""
        left = self._rules.batch
        chosen = []
        for member in members:
            updated = self._advance_pending(member) if member.stage is Stage.PENDING and left else member
            left -= updated.stage.in_progress
            chosen.append(updated)
        return tuple(chosen)

    def _advance_pending(self, member: Member) -> Member:
        report = self._by_id.get(member.worker_id)
        if report is not None and report.draining:
            seen = member.told_at or self._now  # the report may predate a cancelled drain
            if self._has_elapsed(seen, DRAIN_RESEND_INTERVAL):
                return replace(
                    member, stage=Stage.SKIPPED, since=self._now, reason="the worker is already being drained"
                )
            return replace(member, told_at=seen)
        if self._find_successor(member) is not None:  # already restarted by other means
            return self._advance_starting(replace(member, stage=Stage.STARTING, since=self._now, gone_at=self._now))
        if report is not None:
            self.drain.append(member.worker_id)
            now = self._now
            return replace(member, stage=Stage.DRAINING, since=now, told_at=now, cordoned=_has_transient_cordon(report))
        if member.since is None:
            return replace(member, since=self._now)
        if self._has_elapsed(member.since, MISSING_WORKER_TIMEOUT):
            return replace(member, stage=Stage.SKIPPED, since=self._now, reason="the worker has exited")
        return member

    def _advance_draining(self, member: Member) -> Member:
        report, since = self._by_id.get(member.worker_id), member.since or self._now
        if self._find_successor(member) is not None or report is None:
            gone = replace(member, stage=Stage.STARTING, since=self._now, gone_at=member.gone_at or self._now)
            return self._advance_starting(gone)
        drain = self._rules.drain
        longest = (ASSUMED_DRAIN_DEADLINE if drain.deadline is None else drain.deadline) + EXIT_GRACE
        if drain.then is not AtDeadline.WAIT and self._has_elapsed(since, longest):
            return self._mark_failed(member, "the worker did not exit after its drain deadline")
        if not report.draining and self._has_elapsed(member.told_at or since, DRAIN_RESEND_INTERVAL):
            self.drain.append(member.worker_id)
            return replace(member, told_at=self._now)
        return member

    def _advance_starting(self, member: Member) -> Member:
        successor = self._find_successor(member)
        if successor is None and member.worker_id in self._by_id:  # back in the registry
            return replace(member, stage=Stage.DRAINING, gone_at=None)
        problem = (
            "no replacement worker was started" if successor is None else self._find_health_problem(member, successor)
        )
        late = self._has_elapsed(member.gone_at or self._now, self._rules.health)
        if late and successor is not None and member.successor not in (None, successor.id):
            return self._mark_failed(member, "replacement workers keep exiting")
        if problem is None and successor is not None:
            return replace(
                member,
                stage=Stage.SETTLING,
                since=self._now,
                successor=successor.id,
                successor_version=successor.version,
                reason=None,
            )
        missing = self._has_elapsed(member.since or self._now, min(self._rules.health, MISSING_WORKER_TIMEOUT))
        if late and (successor is not None or missing):
            return self._mark_failed(member, f"no replacement became healthy in time: {problem}")
        if successor is None:
            return replace(member, reason=None)
        return replace(member, reason=problem, successor=successor.id, successor_version=successor.version)

    def _advance_settling(self, member: Member) -> Member:
        successor = self._find_successor(member)
        if (
            successor is None
            or successor.id != member.successor
            or self._find_health_problem(member, successor) is not None
        ):
            return self._advance_starting(replace(member, stage=Stage.STARTING, since=self._now))
        if self._has_elapsed(member.since or self._now, self._rules.settle):
            return replace(member, stage=Stage.DONE, since=self._now)
        return member

    def _find_successor(self, member: Member) -> WorkerReport | None:
        latest = self._latest.get((member.host, member.name))
        return None if latest is None or latest.id == member.worker_id else latest

    def _find_health_problem(self, member: Member, successor: WorkerReport) -> str | None:
        """Return why the successor is unhealthy, or None if it is healthy."""
        if successor.state not in SERVING:
            return f"it is {successor.state}"
        if successor.draining or _has_transient_cordon(successor):
            return "it is not accepting runs"
        lost = sorted(set(member.profiles) - set(successor.profiles))
        if lost:
            reason = "; ".join(f"{each} ({successor.withdrawn.get(each, 'unknown profile')})" for each in lost)
            return f"it does not serve {reason}"
        if self._rules.version is not None and successor.version != self._rules.version:
            return f"its version is {successor.version}, not {self._rules.version}"
        return None

    def _mark_failed(self, member: Member, reason: str) -> Member:
        return replace(member, stage=Stage.FAILED, since=self._now, reason=reason)

    def _has_elapsed(self, since: datetime, limit: timedelta) -> bool:
        return self._now - since >= limit
