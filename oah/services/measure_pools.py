"""Export the leader's gauges for pool load and queue wait times."""

from __future__ import annotations

from dataclasses import dataclass, field

from oah.core.policy.quantiles import merge_histograms, quantile
from oah.ports.telemetry import Telemetry
from oah.services.inspect import compute_class_waits
from oah.services.signals import PoolLoadReader, PoolView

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
        workers = [worker for view in views for worker in view.workers]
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
