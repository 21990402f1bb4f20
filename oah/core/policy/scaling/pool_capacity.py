"""Add up the capacity that a pool's workers report, for the autoscaler and the pool load.

An idle slot is blocked if its worker cannot fill it: the worker is under pressure, has too many waiting runs, lacks
the memory for another agent or is cordoned. Blocked slots count as occupied, so a pool grows when they keep a ready run
waiting.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from oah.core.model.fleet.worker import WorkerReport


@dataclass(frozen=True, slots=True, kw_only=True)
class Needs:
    """The profiles of a pool's ready runs, and those of its running and waiting runs."""

    ready: Collection[str] = ()
    active: Collection[str] = ()
    ready_slots: int = 0
    """The slots that the ready runs need."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Capacity:
    """A pool's slot counts.

    Attributes:
        usable: Slots that are in use or free.
        free: Idle slots that a new run could have.
        blocked: Idle slots that their worker cannot fill. They count as occupied.
        stalled: Further slots that cannot be filled, on workers without runs. They do not count as occupied.
    """

    usable: int = 0
    free: int = 0
    blocked: int = 0
    stalled: int = 0


def sum_capacity(workers: Sequence[WorkerReport], needs: Needs) -> Capacity:
    """Return the capacity of the workers that are not draining.

    A cordoned worker's idle slots are blocked only while the other workers lack room. The pool then grows, and later
    removes the cordoned worker first.

    If a worker has no runs and still cannot fill its slots, the cause is its machine or a failed check. A new worker
    may have the same problem. Only one such worker therefore counts as blocked, and only while a run is ready. The pool
    then tries one more worker instead of growing to its maximum.
    """
    serving = [(worker, _count_free(worker, needs)) for worker in workers if not (worker.cordoned or worker.draining)]
    unfilled = [(worker, max(worker.capacity - worker.used_slots - free, 0)) for worker, free in serving]
    on_empty = [count for worker, count in unfilled if not worker.holds_runs]
    trial = max(on_empty, default=0) if needs.ready else 0
    free_slots = sum(free for _, free in serving)
    cordoned = [worker for worker in workers if worker.cordoned and not worker.draining]
    closed = sum(max(each.capacity - each.used_slots, 0) for each in cordoned) if needs.ready_slots > free_slots else 0
    return Capacity(
        usable=sum(min(worker.used_slots, worker.capacity) + free for worker, free in serving),
        free=free_slots,
        blocked=sum(count for worker, count in unfilled if worker.holds_runs) + trial + closed,
        stalled=sum(on_empty) - trial,
    )


def count_missing_suspect_slots(workers: Sequence[WorkerReport], *, ready: int, demand: int) -> int:
    """Return the slots to add to the pool's demand, so that the pool has a separate worker for each suspect run.

    A suspect may have crashed a worker, so each worker executes only one at a time. `ready` is the number of ready
    suspects, and `demand` is the number of slots that the pool needs without this rule.
    """
    serving = [worker for worker in workers if not (worker.cordoned or worker.draining)]
    needed = ready + sum(1 for worker in serving if worker.suspects or worker.cleared)
    size = max((worker.capacity for worker in workers), default=1)
    return max((needed - 1) * size + 1 - demand, 0)


def _count_free(worker: WorkerReport, needs: Needs) -> int:
    """Return the number of a worker's slots that every profile with a ready run could fill.

    If none of its profiles has a ready run, count the slots that any profile with an active run could fill.
    """
    if ready := [profile for profile in worker.profiles if profile in needs.ready]:
        return min(map(worker.free_slots_for, ready))
    active = (profile for profile in worker.profiles if profile in needs.active)
    return max(map(worker.free_slots_for, active), default=worker.free_slots)
