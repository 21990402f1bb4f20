"""Export queue, worker and pool gauges, which only the leader collects, every few seconds.

Collection runs in the background, so a scrape runs no query.
"""

from collections import Counter
from dataclasses import dataclass, field
from datetime import timedelta

from oah.core.model.fleet.worker import WorkerReport, WorkerState
from oah.core.model.runs.run import ReadyClass, RunStatus
from oah.core.policy.monitoring.quantiles import merge_histograms, quantile
from oah.core.policy.monitoring.wait_reasons import WaitCode
from oah.ports.broker.protocol import Broker, BrokerQueueStats
from oah.ports.clock import Clock
from oah.ports.store.store import Store
from oah.ports.telemetry import Telemetry
from oah.services.monitoring.adaptive_cache import AdaptiveCache
from oah.services.monitoring.pool_load import PoolLoadReader, PoolView
from oah.services.monitoring.snapshots import QueueCounts, compute_class_waits, count_queue
from oah.services.monitoring.wait_reasons import DispatchState, diagnose
from oah.services.monitoring.work_health import WorkGauges

_DIAGNOSIS_LIMIT = 100
_LEADER_GAUGES = (
    "oah_queued_runs",
    "oah_unsaved_sessions",
    "oah_deferred_runs",
    "oah_ready_runs",
    "oah_locked_ready_sessions",
    "oah_stale_ready_sessions",
    "oah_running_runs_without_heartbeat",
    "oah_recovery_on_hold",
    "oah_clock_step_seconds",
    "oah_active_runs",
    "oah_workers_active",
    "oah_ready_sessions",
    "oah_oldest_ready_age_seconds",
    "oah_poison_values",
    "oah_epoch_state",
    "oah_webhook_deliveries_pending",
    "oah_webhook_oldest_pending_age_seconds",
    "oah_webhooks_off",
    "oah_cancels_unheeded",
    "oah_unkillable_sessions",
    "oah_long_waiting_runs",
    "oah_oldest_waiting_age_seconds",
    "oah_sessions_without_place",
    "oah_lane_without_worker_sessions",
)


@dataclass(slots=True)
class QueueGauges:
    """Collects queue gauges. On `Unavailable`, the old values remain and the loop counts a failure."""

    store: Store
    broker: Broker
    telemetry: Telemetry
    lease: timedelta
    clock: Clock
    _count: AdaptiveCache[QueueCounts] = field(init=False)
    _count_unsaved: AdaptiveCache[int] = field(init=False)
    _work: WorkGauges = field(init=False)
    _lanes: frozenset[tuple[str, ReadyClass]] = field(default_factory=frozenset)
    _unserved: frozenset[str] = field(default_factory=frozenset)

    def __post_init__(self) -> None:
        self._work = WorkGauges(self.telemetry)
        self._count_unsaved = AdaptiveCache(self.clock, self.store.activity.count_unsaved_sessions)
        self._count = AdaptiveCache(
            self.clock, lambda: count_queue(self.store.stats, self.broker, lease=self.lease, ended=False)
        )

    def __call__(self) -> None:
        """Update the gauges from SQL, the broker and the worker registry, in that order."""
        counted = self._count()
        counts, gauge = counted.counts, self.telemetry.gauge
        gauge("oah_queued_runs", counts.runs.get(RunStatus.QUEUED, 0))
        gauge("oah_deferred_runs", counts.deferred)
        gauge("oah_ready_runs", counts.ready_runs)
        gauge("oah_locked_ready_sessions", counts.locked_sessions)
        gauge("oah_stale_ready_sessions", counted.stale)
        gauge("oah_running_runs_without_heartbeat", counts.stale_owners)
        for status in (RunStatus.RUNNING, RunStatus.WAITING_TOOL):
            gauge("oah_active_runs", counts.runs.get(status, 0), status=str(status))
        health = self.store.activity.get_work_health(None)
        self._work.export(health)
        gauge("oah_unsaved_sessions", self._count_unsaved())
        stats = self.broker.queue_stats()
        self._export_queues(stats)
        workers = tuple(self.broker.list_recent_workers())
        states = Counter(worker.state for worker in workers)
        for state in WorkerState:
            gauge("oah_workers_active", states[state], state=str(state))
        self._export_stuck(stats, workers, rate_limited=health.rate_limited_runs)
        self._export_webhooks()

    def _export_stuck(self, stats: BrokerQueueStats, workers: tuple[WorkerReport, ...], *, rate_limited: int) -> None:
        """Update the gauges for stuck work and unserved lanes."""
        at = DispatchState(workers)
        diagnosis = diagnose(
            self.store.wait_reasons,
            self.store.recovery,
            self.broker,
            None,
            lease=self.lease,
            limit=_DIAGNOSIS_LIMIT,
            at=at,
            stats=stats,
        )
        gauge = self.telemetry.gauge
        gauge("oah_cancels_unheeded", len(diagnosis.found.unheeded))
        gauge("oah_unkillable_sessions", len(diagnosis.found.unkillable))
        gauge("oah_sessions_without_place", len(diagnosis.unplaced))
        reasons = dict(diagnosis.reason_counts)
        reasons[WaitCode.PROVIDER_RATE_LIMIT] = rate_limited
        for code in WaitCode:
            gauge("oah_long_waiting_runs", reasons.get(str(code), 0), reason=str(code))
        oldest = max((each.age.total_seconds() for each in diagnosis.found.waiting), default=0.0)
        gauge("oah_oldest_waiting_age_seconds", oldest)
        unserved = {str(lane): sessions for lane, sessions in diagnosis.unserved.items()}
        for lane, sessions in unserved.items():
            gauge("oah_lane_without_worker_sessions", sessions, lane=lane)
        for lane in self._unserved - unserved.keys():
            self.telemetry.remove_gauge("oah_lane_without_worker_sessions", lane=lane)
        self._unserved = frozenset(unserved)

    def _export_queues(self, stats: BrokerQueueStats) -> None:
        depths = {(str(depth.lane), depth.ready_class): depth.sessions for depth in stats.ready}
        for (lane, ready_class), sessions in depths.items():
            self.telemetry.gauge("oah_ready_sessions", sessions, lane=lane, class_=str(ready_class))
        for lane, ready_class in self._lanes - depths.keys():
            self.telemetry.remove_gauge("oah_ready_sessions", lane=lane, class_=str(ready_class))
        self._lanes = frozenset(depths)
        oldest = stats.oldest_ready.total_seconds() if stats.oldest_ready is not None else 0.0
        self.telemetry.gauge("oah_oldest_ready_age_seconds", oldest)
        self.telemetry.gauge("oah_poison_values", len(self.broker.peek_poison()))

    def _export_webhooks(self) -> None:
        backlog = self.store.deliveries.webhook_backlog()
        self.telemetry.gauge("oah_webhook_deliveries_pending", backlog.pending)
        self.telemetry.gauge("oah_webhook_oldest_pending_age_seconds", backlog.oldest.total_seconds())
        self.telemetry.gauge("oah_webhooks_off", backlog.off)

    def clear(self) -> None:
        """Remove the gauges after losing leadership, so that no stale values are exported."""
        self._work.clear()
        for name in _LEADER_GAUGES:
            self.telemetry.remove_gauge(name)
        self._lanes, self._unserved = frozenset(), frozenset()


_POOL_GAUGES = (
    "oah_pool_load",
    "oah_pool_ready",
    "oah_pool_capped_sessions",
    "oah_pool_running",
    "oah_pool_waiting",
    "oah_pool_slots",
    "oah_pool_idle_slots",
    "oah_pool_workers",
    "oah_pool_oldest_wait_seconds",
)
_QUEUE_WAIT_GAUGE = "oah_queue_wait_seconds"
_POOL_WAIT_GAUGE = "oah_pool_wait_seconds"
_QUANTILES = {"0.5": 0.5, "0.95": 0.95}


@dataclass(slots=True)
class PoolGauges:
    """Collects pool gauges. On `Unavailable`, the old values remain and the loop counts a failure.

    The load gauge is omitted when it could be too low, so that external autoscalers keep their current size.
    """

    telemetry: Telemetry
    signals: PoolLoadReader
    _shown: set[tuple[str, tuple[tuple[str, str], ...]]] = field(default_factory=set)

    def __call__(self) -> None:
        """Update the gauges and remove series that no longer apply."""
        views = self.signals.views()
        before, self._shown = self._shown, set()
        for view in views:
            self._export_pool(view)
        workers = [*view.workers for view in views]
        for run_class, waits in compute_class_waits(workers, ()).items():
            for label, value in (("0.5", waits.p50), ("0.95", waits.p95)):
                if value is not None:
                    self._set_gauge(_QUEUE_WAIT_GAUGE, value.total_seconds(), class_=str(run_class), quantile=label)
        for name, labels in before - self._shown:
            self.telemetry.remove_gauge(name, **dict(labels))

    def _export_pool(self, view: PoolView) -> None:
        signals = view.signals
        values = {
            "oah_pool_load": view.load if signals.sure else None,
            "oah_pool_ready": signals.ready,
            "oah_pool_capped_sessions": view.capped,
            "oah_pool_running": signals.running,
            "oah_pool_waiting": signals.waiting,
            "oah_pool_slots": signals.slots,
            "oah_pool_idle_slots": signals.idle_slots,
            "oah_pool_workers": len(view.workers),
            "oah_pool_oldest_wait_seconds": signals.oldest_wait.total_seconds(),
        }
        for name in _POOL_GAUGES:
            value = values[name]
            if value is not None:
                self._set_gauge(name, value, pool=view.pool)
        waits = merge_histograms(buckets for worker in view.workers for buckets in worker.waits.values())
        for label, share in _QUANTILES.items():
            wait = quantile(waits, share)
            if wait is not None:
                self._set_gauge(_POOL_WAIT_GAUGE, wait.total_seconds(), pool=view.pool, quantile=label)

    def _set_gauge(self, name: str, value: float, **labels: str) -> None:
        self.telemetry.gauge(name, value, **labels)
        self._shown.add((name, tuple(sorted(labels.items()))))

    def clear(self) -> None:
        """Remove the gauges after losing leadership, so that no stale values are exported."""
        for name in (*_POOL_GAUGES, _QUEUE_WAIT_GAUGE, _POOL_WAIT_GAUGE):
            self.telemetry.remove_gauge(name)
        self._shown.clear()
