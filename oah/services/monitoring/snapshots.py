"""Build read-only, point-in-time snapshots of the queue, the workers and recovery.

Names such as `readySessionCount` are fixed by the public API. The fields below define them.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.dispatch.epoch import EpochView
from oah.core.model.fleet.worker import WorkerReport, WorkerState
from oah.core.model.ids import EpochId, WorkerId, WorkspaceId
from oah.core.model.runs.run import ReadyClass, RecoveryState, Run, RunClass
from oah.core.policy.monitoring.quantiles import merge_histograms, quantile
from oah.errors import Unavailable
from oah.ports.broker.protocol import Broker, BrokerQueueStats, LaneDepth
from oah.ports.store.monitoring.stats import RecoveryStats
from oah.ports.store.protocol import RecoveryStore, RunFilter, RunStore, StatsStore, StoreCounts

MAX_QUARANTINED_SHOWN = 20
"""Maximum quarantined runs in the overview. The run listing returns all of them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClassWaits:
    """Queue wait statistics for one run class.

    Percentiles cover runs started in the last five minutes, as reported by live workers, and are accurate to 5%.
    `ready_sessions` and `oldest` describe the sessions waiting now.
    """

    started: int = 0
    p50: timedelta | None = None
    p95: timedelta | None = None
    ready_sessions: int = 0
    oldest: timedelta | None = None
    """Age of the oldest ready session that a worker may claim."""


WAIT_STATS_WINDOW = timedelta(minutes=5)


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueSnapshot:
    """Queue and worker statistics. Ready sessions are in a ready set; local workers run in this process."""

    ready_session_count: int
    """Ready sessions served by a live worker that is neither cordoned nor draining."""
    ready_queue_depth: int
    """Eligible runs in sessions that have no owner and no hold."""
    unique_ready_session_count: int
    subagent_ready_session_count: int
    subagent_ready_queue_depth: int
    locked_ready_session_count: int
    """Leased or parked sessions with eligible runs."""
    stale_ready_session_count: int
    """Estimated number of sessions that are ready in Redis but have no eligible run in SQL."""
    capped_ready_session_count: int
    """Ready sessions blocked by a cap or a pause."""
    oldest_schedulable_ready_age: timedelta | None
    busy_workers: int
    idle_workers: int
    slot_capacity: int
    """Maximum slots across local workers. Busy slots are counted by agent weight."""
    busy_slots: int
    idle_slots: int
    global_active_workers: int
    global_busy_workers: int
    remote_active_workers: int
    remote_busy_workers: int
    global_slot_capacity: int
    global_busy_slots: int
    available_idle_capacity: int
    """Free slots across all live workers that accept new runs."""
    ready_sessions_per_active_worker: float
    subagent_reserve_target: int
    subagent_reserve_deficit: int
    waits: Mapping[RunClass, ClassWaits]
    counts: StoreCounts
    stats: BrokerQueueStats


@dataclass(frozen=True, slots=True)
class QueueCounts:
    """SQL counts paired with the Redis ready count read just before them.

    Comparing counts from different times would report ordinary queue activity as an inconsistency.
    """

    counts: StoreCounts
    ready_sessions: int

    @property
    def stale(self) -> int:
        """Estimated number of sessions that are ready in Redis but have no eligible run in SQL."""
        return max(0, self.ready_sessions - self.counts.ready_sessions)


def count_queue(store: StatsStore, broker: Broker, *, lease: timedelta, ended: bool = True) -> QueueCounts:
    """Count the queue in Redis and SQL. With `ended`, the cost grows with the history. Raises `Unavailable`."""
    ready = sum(depth.sessions for depth in broker.queue_stats().ready)
    return QueueCounts(store.get_counts(None, lease=lease, ended=ended), ready)


def build_queue_snapshot(
    counted: QueueCounts,
    stats: BrokerQueueStats,
    reports: Sequence[WorkerReport],
    *,
    local: frozenset[WorkerId],
    subagent_reserve: int = 1,
) -> QueueSnapshot:
    """Build the health snapshot from SQL counts, queue statistics and worker reports."""
    counts = counted.counts
    workers = [worker for worker in reports if worker.state is not WorkerState.STOPPING]
    local_workers = [worker for worker in workers if worker.id in local]
    served = {*worker.lanes for worker in workers if not (worker.cordoned or worker.draining)}
    schedulable = [depth for depth in stats.ready if depth.lane in served]
    ready = sum(depth.sessions for depth in stats.ready)
    schedulable_count = sum(depth.sessions for depth in schedulable)
    subagents = sum(depth.sessions for depth in stats.ready if depth.ready_class is ReadyClass.SUBAGENT)
    idle = sum(worker.free_slots for worker in workers)
    target = subagent_reserve if subagents else 0
    busy = [worker for worker in workers if worker.busy]
    return QueueSnapshot(
        ready_session_count=schedulable_count,
        ready_queue_depth=counts.ready_runs,
        unique_ready_session_count=ready,
        subagent_ready_session_count=subagents,
        subagent_ready_queue_depth=counts.ready_subagent_runs,
        locked_ready_session_count=counts.locked_sessions,
        stale_ready_session_count=counted.stale,
        capped_ready_session_count=sum(depth.capped for depth in stats.ready),
        oldest_schedulable_ready_age=_oldest(schedulable),
        busy_workers=sum(1 for worker in local_workers if worker.busy),
        idle_workers=sum(1 for worker in local_workers if not worker.busy),
        slot_capacity=sum(worker.capacity for worker in local_workers),
        busy_slots=sum(worker.used_slots for worker in local_workers),
        idle_slots=sum(max(0, worker.capacity - worker.used_slots) for worker in local_workers),
        global_active_workers=len(workers),
        global_busy_workers=len(busy),
        remote_active_workers=len(workers) - len(local_workers),
        remote_busy_workers=sum(1 for worker in busy if worker.id not in local),
        global_slot_capacity=sum(worker.capacity for worker in workers),
        global_busy_slots=sum(worker.used_slots for worker in workers),
        available_idle_capacity=idle,
        ready_sessions_per_active_worker=schedulable_count / len(workers) if workers else float(schedulable_count),
        subagent_reserve_target=target,
        subagent_reserve_deficit=max(0, target - idle),
        waits=compute_class_waits(workers, stats.ready),
        counts=counts,
        stats=stats,
    )


def compute_class_waits(workers: Sequence[WorkerReport], ready: Sequence[LaneDepth]) -> dict[RunClass, ClassWaits]:
    """Compute wait statistics per run class. The `resume` and `suspect` sets mix classes and are excluded."""
    found = {}
    for run_class in RunClass:
        histogram = merge_histograms(worker.waits.get(run_class, {}) for worker in workers)
        depths = [depth for depth in ready if depth.ready_class.value == run_class.value]
        found[run_class] = ClassWaits(
            started=sum(histogram.values()),
            p50=quantile(histogram, 0.5),
            p95=quantile(histogram, 0.95),
            ready_sessions=sum(depth.sessions for depth in depths),
            oldest=_oldest(depths),
        )
    return found


def _oldest(depths: Iterable[LaneDepth]) -> timedelta | None:
    return max((depth.oldest for depth in depths if depth.oldest is not None), default=None)


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryOverview:
    """Recovery statistics for the runs currently stored."""

    stats: RecoveryStats
    quarantine: tuple[Run, ...]
    """The most recent quarantined runs."""
    stale_owners: int


def load_recovery_overview(
    stats_store: StatsStore, run_store: RunStore, workspace_id: WorkspaceId | None, *, lease: timedelta
) -> RecoveryOverview:
    """Load recovery counts, timestamps, common reasons and quarantined runs. Raises `Unavailable`."""
    stats = stats_store.recovery_stats(workspace_id)
    latest = run_store.list_runs(
        RunFilter(workspace_id=workspace_id, recovery_state=RecoveryState.QUARANTINED, limit=MAX_QUARANTINED_SHOWN)
    )
    return RecoveryOverview(
        stats=stats,
        quarantine=latest.items,
        stale_owners=stats_store.get_counts(workspace_id, lease=lease, ended=False).stale_owners,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class ControllerView:
    """The current leader, the worker count and the epochs in SQL and Redis."""

    leader: str | None
    epoch: EpochId | None
    broker: EpochView
    workers: int


def load_controller_view(store: RecoveryStore, broker: Broker) -> ControllerView:
    """Load the controller status. Raises `Unavailable`."""
    return ControllerView(
        leader=broker.leader(),
        epoch=store.current_epoch(),
        broker=broker.read_epoch(),
        workers=len(broker.list_recent_workers()),
    )


def count_workers_by_agent(profiles: Sequence[str], broker: Broker, pool: str | None = None) -> dict[str, int]:
    """Map each known agent profile to its live worker count, which is 0 if Redis is unavailable."""
    known = Counter(dict.fromkeys(profiles, 0))
    for worker in live_workers(broker):
        if pool in (None, *worker.served_pools):
            known.update(set(worker.profiles))
    return dict(sorted(known.items()))


def live_workers(broker: Broker) -> Sequence[WorkerReport]:
    """Return the live workers' reports, or an empty list if Redis is unavailable."""
    try:
        return broker.list_recent_workers()
    except Unavailable:
        return []
