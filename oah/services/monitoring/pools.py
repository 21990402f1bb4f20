"""Report pool capacity, load and recent scaling decisions to operators and external autoscalers."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.fleet.worker import WorkerReport
from oah.core.policy.monitoring.quantiles import merge_histograms, quantile
from oah.errors import NotFound, Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock
from oah.ports.store.fleet.scaling import DecisionFilter, ScaleDecision, ScalingStore
from oah.ports.store.store import Store
from oah.services.monitoring.pool_load import BrokerSnapshot, PoolLoadReader, PoolView

MAX_DECISIONS_SHOWN = 8
"""Maximum decisions in a pool snapshot. The decision listing returns all of them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolSnapshot:
    """A pool's current state. Wait percentiles cover runs started in the last five minutes."""

    view: PoolView
    decisions: tuple[ScaleDecision, ...]
    """Recent scaling decisions, newest first."""
    wait_p50: timedelta | None
    wait_p95: timedelta | None

    @property
    def desired(self) -> int | None:
        """The size requested by the latest scaling decision, or None if there is none."""
        return self.decisions[0].desired if self.decisions else None

    @property
    def workers(self) -> tuple[WorkerReport, ...]:
        """Live workers that are not stopping."""
        return self.view.workers


@dataclass(frozen=True, slots=True)
class PoolQueries:
    """Thread-safe pool queries. Load is considered unreliable for the duration `trust` after a new epoch opens."""

    store: Store
    broker: Broker
    clock: Clock
    trust: timedelta
    weigh: Callable[[str], int] = lambda profile: 1

    def all(self, seen: BrokerSnapshot | None = None) -> list[PoolSnapshot]:
        """Return every pool that has runs or workers, reusing a broker snapshot if given. Raises `Unavailable`."""
        return [self._snapshot(view) for view in self._create_load_reader().views(seen=seen)]

    def get(self, pool: str) -> PoolSnapshot:
        """Return one pool. Raises `NotFound` if it has no workers, runs or scaling history, or `Unavailable`."""
        [view] = [each for each in self._create_load_reader().views([pool]) if each.pool == pool]
        found = self._snapshot(view)
        if not (view.workers or view.load or view.capped or found.decisions):
            raise NotFound(f"pool '{pool}' not found")
        return found

    def get_reliable_view(self, pool: str) -> PoolView:
        """Return a pool's load for an external autoscaler.

        Raises `Unavailable` if the load could be too low, so that a queue rebuild does not trigger a scale-down.
        """
        view = self._create_load_reader().view(pool)
        if not view.signals.sure:
            raise Unavailable(f"the load of pool '{pool}' is uncertain: {', '.join(view.doubts)}")
        return view

    def _create_load_reader(self) -> PoolLoadReader:
        return PoolLoadReader(
            self.store.recovery, self.store.stats, self.broker, self.clock, trust=self.trust, weigh=self.weigh
        )

    def _snapshot(self, view: PoolView) -> PoolSnapshot:
        waits = merge_histograms(buckets for worker in view.workers for buckets in worker.waits.values())
        return PoolSnapshot(
            view=view,
            decisions=_load_decisions(self.store.scaling, view.pool),
            wait_p50=quantile(waits, 0.5),
            wait_p95=quantile(waits, 0.95),
        )


def _load_decisions(store: ScalingStore, pool: str) -> tuple[ScaleDecision, ...]:
    found: Sequence[ScaleDecision] = store.list_scale_decisions(
        DecisionFilter(pool=pool, limit=MAX_DECISIONS_SHOWN)
    ).items
    return tuple(found)
