"""Decide how large a single-use pool must be, and which work its fresh workers take first.

Each worker serves one session. A pool therefore needs a worker for each session that has or awaits one, plus spares.
"""

import zlib
from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from datetime import timedelta

from oah.core.model.fleet.worker import WorkerUse
from oah.core.model.ids import WorkerId
from oah.core.model.runs.run import ReadyClass
from oah.core.policy.dispatch.claim_order import Turns
from oah.core.policy.scaling import sizing

BEGUN_CLASSES = (ReadyClass.RESUME, ReadyClass.SUBAGENT, ReadyClass.SUSPECT)
"""The classes in which a child run can be queued. They all belong to work that has already begun."""


def prefer_begun_work(turns: Turns, worker_id: WorkerId) -> Turns:
    """Return the class turns of a single-use worker.

    Child runs get no turns, so they go first. New work could otherwise fill each added worker with another waiting
    parent. A worker takes only one session, so its ID selects the point of the cycle at which it begins.
    """
    new_work = tuple(each for each in turns if each not in BEGUN_CLASSES)
    first = zlib.crc32(worker_id.encode()) % len(new_work)
    return new_work[first:] + new_work[:first]


def adapt_scaling(
    signals: sizing.Signals,
    rules: sizing.SizingRules,
    uses: Iterable[WorkerUse | None],
    *,
    spares: int,
    begun_ready: int,
) -> tuple[sizing.Signals, sizing.SizingRules]:
    """Return the inputs of the scaling policy for a single-use pool. `begun_ready` counts `BEGUN_CLASSES`.

    The pool may exceed its maximum in two cases. If workers wait for child runs, it may have one worker more than the
    number that wait or keep unsaved files. If workers that keep unsaved files fill the pool, it may have one more while
    there is work, up to twice the maximum.
    """
    counts = Counter(use for use in uses if use is not None)
    taken = max(sum(count for use, count in counts.items() if use.has_session), signals.running)
    maximum = rules.maximum
    if counts[WorkerUse.DELEGATING] and (begun_ready or counts[WorkerUse.SERVING]):
        maximum = max(maximum, counts[WorkerUse.DELEGATING] + counts[WorkerUse.UNSAVED] + 1)
    if signals.ready or signals.running or counts[WorkerUse.SERVING]:
        maximum = max(maximum, min(counts[WorkerUse.UNSAVED] + 1, 2 * rules.maximum))
    # Wait times are left out, because they mostly measure the start of a pod.
    demand = sizing.Signals(
        ready=signals.ready,
        running=taken,
        blocked=spares,
        starting=signals.starting,
        lost=signals.lost,
        sure=signals.sure,
    )
    return demand, replace(rules, maximum=maximum, memory=timedelta(0))  # The spares are its only headroom.
