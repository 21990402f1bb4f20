"""Compute the pool load signals used for scaling.

Ready work comes from Redis, running work from SQL and capacity from the worker registry. The cost depends on lanes,
active runs and workers, not on the backlog. Load is ready plus running work, so missing heartbeats do not lower it.

A session counts once, at its profile's slot weight, however many runs it has queued. It is excluded if more workers
would not help: it is capped, paused, has an unserved profile, or is bound to a full host.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta

from oah.core.model.dispatch.epoch import EpochState
from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.worker import WorkerReport, WorkerState, WorkerUse
from oah.core.model.ids import WorkerId
from oah.core.model.runs.run import ReadyClass
from oah.core.policy.monitoring.quantiles import merge_histograms, quantile
from oah.core.policy.scaling.pool_capacity import Needs, count_missing_suspect_slots, sum_capacity
from oah.core.policy.scaling.single_use import BEGUN_CLASSES
from oah.core.policy.scaling.sizing import Signals
from oah.errors import Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.broker.types import BrokerQueueStats, LaneDepth
from oah.ports.clock import Clock
from oah.ports.store.monitoring.stats import LaneRunCounts
from oah.ports.store.protocol import RecoveryStore, StatsStore

MISSING_WORKER_DIVISOR = 3
"""If more than one in this many workers vanish together, the registry is temporarily considered unreliable."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolView:
    """A pool's current load. `workers` lists live workers that are not stopping, sorted by ID."""

    pool: str
    signals: Signals
    workers: tuple[WorkerReport, ...] = ()
    capped: int = 0
    """Ready sessions blocked by a cap or a pause. Excluded from the signals."""
    unserved: int = 0
    """Ready sessions whose profile no worker serves. Excluded, because identical workers would not help."""
    bound: Mapping[str, int] = frozendict()
    """Slots needed by host-bound sessions beyond the host's free capacity, by host."""
    doubts: tuple[str, ...] = ()
    """Reasons why the signals are unreliable."""
    needs: Needs = field(default_factory=Needs)
    """The work for which the capacity in the signals was counted."""
    begun_ready: int = 0
    """The part of the ready work that may be child runs."""

    @property
    def load(self) -> int:
        """Slots needed by ready and running work, plus blocked slots, for external autoscalers.

        The value is at least 1 while an agent waits, so zero means that scaling down interrupts nothing.
        """
        signals = self.signals
        return max(signals.ready + signals.occupied, 1 if signals.waiting else 0)


@dataclass(frozen=True, slots=True)
class BrokerSnapshot:
    """Queue statistics and worker reports, read from Redis in that order."""

    stats: BrokerQueueStats
    workers: Sequence[WorkerReport]


@dataclass(frozen=True, slots=True)
class _Sample:
    """One sample of the inputs for all pools."""

    ready: Sequence[LaneDepth]
    runs: Mapping[Lane, LaneRunCounts]
    workers: Sequence[WorkerReport]
    doubts: tuple[str, ...]

    def pools(self) -> set[str]:
        waiting = {depth.lane.pool for depth in self.ready if depth.sessions}
        staffed = {*worker.served_pools for worker in self.workers}
        return waiting | {lane.pool for lane in self.runs} | staffed


@dataclass(slots=True)
class _Members:
    """A pool's known workers, and the monotonic time at which each missing one disappeared."""

    known: dict[WorkerId, WorkerReport] = field(default_factory=dict)
    missing: dict[WorkerId, float] = field(default_factory=dict)


class PoolLoadReader:
    """Reads pool load and tracks missing workers between calls. Not thread-safe.

    `trust` is how long signals stay unreliable after workers vanish or a new epoch opens. `weigh` returns a profile's
    slot weight.
    """

    def __init__(
        self,
        recovery_store: RecoveryStore,
        stats_store: StatsStore,
        broker: Broker,
        clock: Clock,
        *,
        trust: timedelta,
        weigh: Callable[[str], int] = lambda profile: 1,
    ) -> None:
        self._recovery_store, self._stats_store = recovery_store, stats_store
        self._broker = broker
        self._clock = clock
        self._trust = trust
        self._weigh = weigh
        self._members: dict[str, _Members] = {}
        self._last: dict[str, PoolView] = {}

    def __call__(self, pool: str, *, starting: int = 0) -> Signals:
        """Return a pool's signals, marked unreliable during an outage. `starting` counts units still starting."""
        return replace(self.view(pool).signals, starting=starting)

    def view(self, pool: str) -> PoolView:
        """Return a pool's load and workers. During an outage, return the last view marked as unreliable."""
        try:
            sample = self._read_sample()
        except Unavailable as error:
            seen = self._last.get(pool, PoolView(pool=pool, signals=Signals()))
            return replace(seen, signals=replace(seen.signals, sure=False), doubts=(error.message,))
        return self._build_view(pool, sample)

    def views(self, extra_pools: Iterable[str] = (), *, seen: BrokerSnapshot | None = None) -> list[PoolView]:
        """Return every pool that has runs or workers, plus those in `extra_pools`, sorted by name.

        `seen` supplies a recent broker snapshot. Raises `Unavailable`.
        """
        sample = self._read_sample(seen)
        return [self._build_view(pool, sample) for pool in sorted(sample.pools() | set(extra_pools))]

    def _read_sample(self, snapshot: BrokerSnapshot | None = None) -> _Sample:
        """Read the queues before and after SQL, so that work changing state is counted twice rather than missed."""
        before = snapshot.stats if snapshot is not None else self._broker.queue_stats()
        runs = self._stats_store.count_runs_by_lane()
        epoch = self._recovery_store.current_epoch()
        after = snapshot.stats if snapshot is not None else self._broker.queue_stats()
        workers = snapshot.workers if snapshot is not None else self._broker.list_workers()
        seen = self._broker.read_epoch()
        doubts = []
        if seen.id != epoch or seen.state is not EpochState.OPEN:
            doubts.append("the queues are being rebuilt")
        elif seen.open_for is None or seen.open_for < self._trust:
            doubts.append("the queues were rebuilt a moment ago")
        return _Sample(_max_depths(before.ready, after.ready), runs, workers, tuple(doubts))

    def _build_view(self, pool: str, sample: _Sample) -> PoolView:
        workers = sorted((each for each in sample.workers if pool in each.served_pools), key=lambda worker: worker.id)
        doubts = (*sample.doubts, *self._check_missing_workers(pool, workers))
        view = build_pool_view(
            pool,
            ready=[depth for depth in sample.ready if depth.lane.pool == pool],
            runs={lane: runs for lane, runs in sample.runs.items() if lane.pool == pool},
            workers=[worker for worker in workers if worker.state is not WorkerState.STOPPING],
            doubts=doubts,
            weigh=self._weigh,
        )
        self._last[pool] = view
        return view

    def _check_missing_workers(self, pool: str, workers: Sequence[WorkerReport]) -> tuple[str, ...]:
        """Return a warning if many workers recently vanished. Drains and restarts under the same name are ignored."""
        members, now = self._members.setdefault(pool, _Members()), self._clock.monotonic()
        present = {worker.id: worker for worker in workers}
        names = {(worker.host, worker.name) for worker in workers}
        for worker_id, last in members.known.items():
            was_leaving = last.draining or last.state is WorkerState.STOPPING or last.use is WorkerUse.SPENT
            if worker_id not in present and not was_leaving and last.pools is None:  # A session worker changes pools.
                members.missing.setdefault(worker_id, now)
        gone = [
            worker_id
            for worker_id, since in members.missing.items()
            if worker_id in present
            or now - since >= self._trust.total_seconds()
            or _host_and_name(members.known[worker_id]) in names
        ]
        for worker_id in gone:
            del members.missing[worker_id]
        members.known = {**{each: members.known[each] for each in members.missing}, **present}
        if len(members.missing) * MISSING_WORKER_DIVISOR > len(members.known):
            return (f"{len(members.missing)} of {len(members.known)} workers have stopped reporting",)
        return ()


def _max_depths(before: Sequence[LaneDepth], after: Sequence[LaneDepth]) -> list[LaneDepth]:
    """Keep the sample with more claimable sessions for each lane and class."""
    depths: dict[tuple[Lane, ReadyClass], LaneDepth] = {}
    for depth in (*before, *after):
        where = (depth.lane, depth.ready_class)
        known = depths.get(where)
        if known is None or depth.sessions - depth.capped >= known.sessions - known.capped:
            depths[where] = depth
    return list(depths.values())


def _host_and_name(worker: WorkerReport) -> tuple[str, str]:
    return worker.host, worker.name


def build_pool_view(
    pool: str,
    *,
    ready: Sequence[LaneDepth],
    runs: Mapping[Lane, LaneRunCounts],
    workers: Sequence[WorkerReport],
    doubts: tuple[str, ...] = (),
    weigh: Callable[[str], int] = lambda profile: 1,
) -> PoolView:
    """Aggregate a pool's load by slot weight. Capacity is the room that the workers report."""
    weights = _Weights(workers, weigh)
    unserved = [depth for depth in ready if workers and not _is_served(depth.lane, workers)]
    bound: dict[str, int] = {}
    waiting = dict.fromkeys(ReadyClass, 0)
    for depth in ready:
        slots = (depth.sessions - depth.capped) * weights.required_slots(depth.lane.profile)
        if depth not in unserved:
            shortfall = _host_shortfall(depth.lane, slots, workers)
            waiting[depth.ready_class] += slots - shortfall
            if shortfall:
                bound[depth.lane.host] = bound.get(depth.lane.host, 0) + shortfall
    running = sum(each.running * weights.occupied_slots(lane.profile) for lane, each in runs.items())
    unserved_count = sum(depth.sessions - depth.capped for depth in unserved)
    if (unserved_count or bound) and not running and not any(waiting.values()):
        waiting[ReadyClass.INTERACTIVE] = 1  # keep one worker to report what the pool serves
    waits = merge_histograms(buckets for worker in workers for buckets in worker.waits_now.values())
    scalable = [depth for depth in ready if depth not in unserved and depth.lane.host not in bound]
    claimable = [depth for depth in scalable if depth.sessions > depth.capped]
    needs = Needs(
        ready={depth.lane.profile for depth in claimable},
        active={lane.profile for lane in runs},
        ready_slots=sum(waiting.values()) if claimable else 0,
    )
    capacity = sum_capacity(workers, needs)
    suspects = sum(depth.sessions - depth.capped for depth in claimable if depth.ready_class is ReadyClass.SUSPECT)
    demand = sum(waiting.values()) + running + capacity.blocked
    signals = Signals(
        ready=sum(waiting.values()),
        blocked=capacity.blocked + count_missing_suspect_slots(workers, ready=suspects, demand=demand),
        stalled=capacity.stalled,
        subagent_ready=waiting[ReadyClass.SUBAGENT],
        running=running,
        waiting=sum(each.waiting - each.hostless + each.owes_hooks for each in runs.values()),
        slots=capacity.usable,
        idle_slots=capacity.free,
        oldest_wait=max((depth.oldest for depth in scalable if depth.oldest is not None), default=timedelta(0)),
        wait_p95=quantile(waits, 0.95),
        sure=not doubts,
    )
    return PoolView(
        pool=pool,
        signals=signals,
        workers=tuple(workers),
        capped=sum(depth.capped for depth in ready),
        unserved=unserved_count,
        bound=bound,
        doubts=doubts,
        needs=needs,
        begun_ready=sum(waiting[each] for each in BEGUN_CLASSES),
    )


class _Weights:
    """Slot weights by profile, capped at the largest worker's capacity. Worker reports override local profiles."""

    def __init__(self, workers: Sequence[WorkerReport], weigh: Callable[[str], int]) -> None:
        self._weigh = weigh
        self._reported: dict[str, int] = {}
        for worker in workers:
            for profile in worker.profiles if worker.slots_max else ():  # older workers omit weights
                self._reported[profile] = max(worker.weights.get(profile, 1), self._reported.get(profile, 1))
        self._max_capacity = max((worker.capacity for worker in workers), default=0)

    def occupied_slots(self, profile: str) -> int:
        """Return the slots occupied by one active run."""
        weight = max(self._reported.get(profile) or self._weigh(profile), 1)
        return min(weight, self._max_capacity) if self._max_capacity else weight

    def required_slots(self, profile: str) -> int:
        """Return the capacity needed by one queued run, including unusable leftover slots.

        For example, a run of weight 5 needs all slots of an 8-slot worker.
        """
        weight = self.occupied_slots(profile)
        return -(-self._max_capacity // (self._max_capacity // weight)) if self._max_capacity else weight


def _is_served(lane: Lane, workers: Sequence[WorkerReport]) -> bool:
    """Return whether any worker serves the lane's profile. Absent hosts either return or lose their bindings."""
    return any(lane.profile in worker.profiles for worker in workers)


def _host_shortfall(lane: Lane, slots: int, workers: Sequence[WorkerReport]) -> int:
    """Return how many of a host lane's requested slots exceed that host's free capacity."""
    host_workers = [worker for worker in workers if worker.host == lane.host]
    return max(0, slots - sum(worker.free_slots_for(lane.profile) for worker in host_workers)) if host_workers else 0
