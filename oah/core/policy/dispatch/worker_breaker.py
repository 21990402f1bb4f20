"""Decide whether a worker's open breaker keeps that worker from the runs that it covers.

A worker whose DNS is broken gets the same errors as every worker does in a provider's outage. Only a peer can tell the
two apart, so the breaker leaves the work to a peer that can take it now, or that has already done better with the same
dependency. A worker has one breaker for each workspace, because a workspace can provoke failures on a worker of its
choice. The breaker of an outside system also holds one worker back, so that its next trial goes to another.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from oah.core.model.dispatch.breaker import ANY_SESSION, Breaker
from oah.core.model.fleet.worker import WorkerReport
from oah.core.model.ids import SessionId, WorkerId
from oah.core.model.runs.error_owners import get_fault
from oah.core.policy.dispatch.breaker import is_healthy

RECENT_START = timedelta(minutes=1)
"""A worker that has started a run has this long to show whether it can do the work."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Comparison:
    """The workers and the queued runs of the workspace and lane of a breaker's host.

    Attributes:
        failing: The workers whose breakers for this work are open.
        others: Waiting sessions that do not use the failing dependency.
        trying: The workers with an active run that has started within `RECENT_START`.
        has_waiting_run: Whether a run waits that does use it.
        has_limited_run: Whether a waiting run has a deadline or a start timeout, or a parent that may have one.
        has_lone_run: Whether only one run waits, and no worker has tried it.
    """

    now: datetime
    failing: frozenset[WorkerId] = frozenset()
    trying: frozenset[WorkerId] = frozenset()
    others: tuple[SessionId, ...] = ()
    has_waiting_run: bool = False
    has_limited_run: bool = False
    has_lone_run: bool = False


@dataclass(frozen=True, slots=True)
class Restraint:
    """A worker leaves its breaker's runs to `peers`, except for the session `trial`."""

    peers: Sequence[WorkerReport]
    has_room: bool
    trial: str | None


def list_substitutes(breaker: Breaker, seen: Comparison, workers: Iterable[WorkerReport]) -> list[WorkerReport]:
    """Return the healthy workers of the breaker's lane that do not fail its work too."""
    host = breaker.host
    assert host is not None
    others = (each for each in workers if each.id != host.worker_id and each.id not in seen.failing)
    return [each.for_workspace(breaker.circuit.workspace_id) for each in others if is_healthy(each, host.lane)]


def choose_restraint(
    breaker: Breaker, seen: Comparison, workers: Iterable[WorkerReport], *, is_urgent: bool
) -> Restraint | None:
    """Return the peers that take over the runs of a worker's open breaker, or None if the worker must keep trying.

    `is_urgent` means that a run must not be delayed, so that only a peer with a free slot qualifies.
    """
    assert breaker.host is not None
    peers = list_substitutes(breaker, seen, workers)
    free = [each for each in peers if each.free_capacity_for(breaker.host.lane.profile, subagent=False) > 0]
    if breaker.circuit.worker_id is None:
        return Restraint(free, has_room=True, trial=None) if free else None
    if is_urgent or not _waits_for_full_peers(breaker):
        peers = [each for each in peers if each in free or (each.id in seen.trying and not is_urgent)]
    if not peers:
        return None
    is_peers_turn = bool(free) and not breaker.outdone
    return Restraint(peers, has_room=bool(free), trial=None if is_peers_turn else _find_trial(breaker, seen))


def _waits_for_full_peers(breaker: Breaker) -> bool:
    """Return whether a peer has done better, or the runs would otherwise fail one after the other.

    No outside system's breaker holds the runs for which git fails without a cause. No prompt can make a clone fail.
    """
    return breaker.outdone is not None or get_fault(breaker.code).is_git_failure


def _find_trial(breaker: Breaker, seen: Comparison) -> str | None:
    """Return the leader's latest choice. Idle peers leave it no queued run to choose, so any run then serves."""
    assert breaker.plan is not None
    if seen.has_waiting_run:
        return breaker.trials[-1] if breaker.trials else None
    is_due = seen.now >= breaker.plan.until and breaker.circuit.worker_id not in seen.trying
    return ANY_SESSION if is_due else None


def find_comparable_start(breaker: Breaker) -> datetime:
    """Return the earliest start of a peer's working run that shows that the peer does better.

    A run that began before the first failure may precede an outage, which matters only if the error names a dependency.
    """
    return breaker.since if breaker.circuit.traits or get_fault(breaker.code).circuit else breaker.since - RECENT_START


def is_workers_fault(breaker: Breaker) -> bool:
    """Return whether a peer's success with the same dependency proves that the breaker's worker is broken.

    If the error may come from an outage that has ended, the worker must have failed again after that success.
    """
    outdone = breaker.outdone
    return outdone is not None and (outdone.is_confirmed or get_fault(breaker.code).is_git_failure)
