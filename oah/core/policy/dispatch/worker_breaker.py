"""Decide whether a worker's open breaker keeps that worker from the runs that it covers.

A worker whose DNS is broken gets the same errors as every worker does in a provider's outage. Only a peer can tell the
two apart, so the breaker leaves the work to a peer that can take it now, or that has already done better. A worker has
one breaker for each workspace, because a workspace can provoke failures on a worker of its choice.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from oah.core.model.dispatch.breaker import ANY_SESSION, Breaker
from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.worker import WorkerReport
from oah.core.model.ids import WorkerId
from oah.core.model.runs.error_owners import get_fault
from oah.core.policy.dispatch.breaker import is_healthy

RECENT_START = timedelta(minutes=1)
"""A worker that has started a run has this long to show whether it can do the work."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Comparison:
    """The workers and the queued runs of the workspace and lane that a worker's breaker covers.

    Attributes:
        failing: The workers whose breakers for this work are open.
        trying: The workers with an active run that has started within `RECENT_START`.
        has_limited_run: Whether a waiting run has a deadline or a start timeout, or a parent that may have one.
        has_lone_run: Whether only one run waits, and no worker has tried it.
    """

    now: datetime
    failing: frozenset[WorkerId] = frozenset()
    trying: frozenset[WorkerId] = frozenset()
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
    lane = Lane.parse(breaker.circuit.scope)
    return [each for each in workers if each.id not in seen.failing and is_healthy(each, lane)]


def choose_restraint(
    breaker: Breaker, seen: Comparison, workers: Iterable[WorkerReport], *, is_urgent: bool
) -> Restraint | None:
    """Return the peers that take over the runs of a worker's open breaker, or None if the worker must keep trying.

    `is_urgent` means that a run must not be delayed, so that only a peer with a free slot qualifies.
    """
    peers = list_substitutes(breaker, seen, workers)
    free = [each for each in peers if each.free_capacity_for(breaker.circuit.subject, subagent=False) > 0]
    if is_urgent or not breaker.outdone_at:
        peers = [each for each in peers if each in free or (each.id in seen.trying and not is_urgent)]
    if not peers:
        return None
    is_peers_turn = bool(free) and not breaker.outdone_at
    return Restraint(peers, has_room=bool(free), trial=None if is_peers_turn else _find_trial(breaker, seen))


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
    return breaker.since if get_fault(breaker.code).circuit else breaker.since - RECENT_START


def is_workers_fault(breaker: Breaker) -> bool:
    """Return whether the worker has failed again after a peer's success, which an ended outage cannot explain."""
    return breaker.outdone_at is not None and breaker.tried_at > breaker.outdone_at
