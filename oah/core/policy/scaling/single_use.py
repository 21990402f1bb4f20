"""Decide when a single-use worker is spent, and how large its pool must be.

Such a worker serves one session. A pool therefore needs a worker for each session that has or awaits one, plus spares.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import timedelta

from oah.core.model.run import ReadyClass
from oah.core.model.worker import WorkerUse
from oah.core.policy.dispatch.claim_order import Order
from oah.core.policy.scaling import sizing

BEGUN_CLASSES = (ReadyClass.RESUME, ReadyClass.SUBAGENT, ReadyClass.SUSPECT)
"""The classes in which a child run can be queued. They all belong to work that has already begun."""
ROUTING_PATIENCE = timedelta(seconds=5)
"""How long a worker waits for its session's ready run. Without a warm agent, only a fresh worker can route it there."""


@dataclass(frozen=True, slots=True, kw_only=True)
class IdleSession:
    """The session of a single-use worker that holds no lease on it.

    Attributes:
        is_unsaved: Whether this worker has files that the blob store lacks.
        has_left: Whether the session is closed, sleeps or has moved to another worker.
        ready_for: How long one of its runs has been ready to start.
    """

    is_unsaved: bool
    has_left: bool
    idle_for: timedelta
    ready_for: timedelta


def decide_use(session: IdleSession, *, idle_limit: timedelta) -> WorkerUse:
    """Return the stage of a worker whose session is idle."""
    if session.is_unsaved:
        return WorkerUse.UNSAVED
    if session.has_left or session.idle_for >= idle_limit or session.ready_for >= ROUTING_PATIENCE:
        return WorkerUse.SPENT
    return WorkerUse.SERVING


def prefer_begun_work(order: Order) -> Order:
    """Put child runs before new work, which could otherwise fill each added worker with another waiting parent."""
    return tuple(sorted(order, key=lambda pick: pick[1] not in BEGUN_CLASSES))


def adapt_scaling(
    signals: sizing.Signals, rules: sizing.Rules, uses: Iterable[WorkerUse | None], *, spares: int, begun_ready: int
) -> tuple[sizing.Signals, sizing.Rules]:
    """Return the inputs of the scaling policy for a single-use pool. `begun_ready` counts `BEGUN_CLASSES`.

    If waiting parents fill the pool, it may have one worker more than those that cannot finish by themselves.
    """
    counts = Counter(use for use in uses if use is not None)
    taken = max(sum(count for use, count in counts.items() if use.has_session), signals.running)
    maximum = rules.maximum
    if counts[WorkerUse.DELEGATING] and (begun_ready or counts[WorkerUse.SERVING]):
        maximum = max(maximum, counts[WorkerUse.DELEGATING] + counts[WorkerUse.UNSAVED] + 1)
    # Wait times are left out, because they mostly measure the start of a pod.
    demand = sizing.Signals(
        ready=signals.ready, running=taken, blocked=spares, starting=signals.starting, sure=signals.sure
    )
    return demand, replace(rules, maximum=maximum, memory=timedelta(0))  # The spares are its only headroom.
