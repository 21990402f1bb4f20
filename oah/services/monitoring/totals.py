"""Export the totals in SQL as the leader's counters, so that each leader continues with the same values."""

import math
from collections.abc import Iterator, Mapping
from datetime import timedelta

from oah.core.policy.monitoring import totals as names
from oah.ports.clock import Clock
from oah.ports.store.monitoring.totals import Totals, TotalsStore
from oah.ports.telemetry import Series, TotalsTelemetry

COMMIT_MARGIN = timedelta(seconds=2)
"""The time for a commit in a transaction that the leader cannot see, because it has another database role."""
ZERO_SECONDS = 30
"""How long a new series stays at zero. Prometheus does not count a series' first value as an increase."""
_BATCH_RUNS = 10_000
_BATCHES_PER_PASS = 10


class TotalsExporter:
    """Advances and exports the totals. Only `clear` may be called from another thread."""

    def __init__(self, store: TotalsStore, telemetry: TotalsTelemetry, clock: Clock) -> None:
        self._store = store
        self._telemetry = telemetry
        self._clock = clock
        self._exported: dict[Series, float] | None = None
        self._zero_until: dict[Series, float] = {}

    def __call__(self) -> None:
        """Count the runs that have ended since the last pass, and update the counters."""
        for _ in range(_BATCHES_PER_PASS):
            if self._store.advance(margin=COMMIT_MARGIN, limit=_BATCH_RUNS):
                break
        values = dict(_list_series(self._store.read()))
        if (exported := self._exported) is not None:
            values = self._continue_from(exported, values)
        self._exported = values
        self._telemetry.set_totals(values)

    def clear(self) -> None:
        """Remove the counters after losing leadership."""
        self._exported = None
        self._zero_until = {}
        self._telemetry.set_totals({})

    def _continue_from(self, exported: Mapping[Series, float], stored: Mapping[Series, float]) -> dict[Series, float]:
        now = self._clock.monotonic()
        self._zero_until = {series: until for series, until in self._zero_until.items() if until > now}
        self._zero_until |= dict.fromkeys(stored.keys() - exported.keys(), now + ZERO_SECONDS)
        values = {}
        for series, value in stored.items():
            previous = exported.get(series, 0.0)
            # A sum of floats depends on their order, and Prometheus takes any decrease for a reset.
            is_rounding = value < previous and math.isclose(value, previous)
            values[series] = previous if is_rounding or series in self._zero_until else value
        return values


def _list_series(totals: Totals) -> Iterator[tuple[Series, float]]:
    for pool, amounts in totals.pools.items():
        for series, name in _list_pool_series(pool):
            yield series, amounts.get(name, 0)
    for key, usage in totals.usage.items():
        yield Series("oah_usage_cost_usd_total", key), usage.cost_usd or 0
        tokens = {"input": usage.input_tokens, "output": usage.output_tokens, "cached": usage.cached_tokens}
        for kind, count in tokens.items():
            yield Series("oah_usage_tokens_total", (*key, kind)), count or 0


def _list_pool_series(pool: str) -> Iterator[tuple[Series, str]]:
    """Yield each of a pool's series with the name of its stored total."""
    for outcome in names.RunOutcome:
        yield Series("oah_finished_runs_total", (pool, outcome.value)), outcome.value
    yield Series("oah_finished_runs_quarantined_total", (pool,)), names.QUARANTINED
    yield Series("oah_finished_runs_lost_files_total", (pool,)), names.LOST_FILES
    waits = "oah_finished_run_wait_seconds"
    for bound in names.WAIT_BOUNDS:
        yield Series(waits, (pool, str(bound)), "_bucket"), names.name_wait_total(bound)
    yield Series(waits, (pool, "+Inf"), "_bucket"), names.STARTED
    yield Series(waits, (pool,), "_count"), names.STARTED
    yield Series(waits, (pool,), "_sum"), names.WAIT_SECONDS
