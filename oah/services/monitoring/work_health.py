"""Present the health of recent work as gauges, and as a document for the API and `oah doctor`."""

from oah.core import documents
from oah.ports.store.monitoring.activity import WorkHealth
from oah.ports.telemetry import Telemetry

_GAUGES = ("oah_recent_failed_runs", "oah_pool_failing", "oah_sleeping_runs", "oah_sql_connections")


class WorkGauges:
    """Exports the leader's gauges for failures, sleeping runs and database connections."""

    def __init__(self, telemetry: Telemetry) -> None:
        self._telemetry = telemetry
        self._errors: set[tuple[str, str]] = set()
        self._pools: set[str] = set()

    def export(self, health: WorkHealth) -> None:
        """Update the gauges, and remove the series of runs that are no longer recent."""
        gauge = self._telemetry.gauge
        gauge("oah_sleeping_runs", health.sleeping_runs)
        if health.connections is not None:
            gauge("oah_sql_connections", health.connections.used, kind="used")
            gauge("oah_sql_connections", health.connections.allowed, kind="allowed")
        errors = {(each.pool, code): count for each in health.pools for code, count in each.errors.items()}
        failing = {each.pool: each.is_failing for each in health.pools}
        for pool, code in self._errors - errors.keys():
            self._telemetry.remove_gauge("oah_recent_failed_runs", pool=pool, code=code)
        for pool in self._pools - failing.keys():
            self._telemetry.remove_gauge("oah_pool_failing", pool=pool)
        for (pool, code), count in errors.items():
            gauge("oah_recent_failed_runs", count, pool=pool, code=code)
        for pool, is_failing in failing.items():
            gauge("oah_pool_failing", int(is_failing), pool=pool)
        self._errors = set(errors)
        self._pools = set(failing)

    def clear(self) -> None:
        """Remove the gauges after losing leadership."""
        for name in _GAUGES:
            self._telemetry.remove_gauge(name)
        self._errors.clear()
        self._pools.clear()


def serialize_work_health(health: WorkHealth) -> documents.WorkHealth:
    """Return the part that `oah doctor` evaluates."""
    slots = health.connections
    return {
        "pools": [
            {"pool": each.pool, "finished": each.finished, "errors": dict(each.errors), "failing": each.is_failing}
            for each in health.pools
        ],
        "rate_limited_runs": health.rate_limited_runs,
        "connections": None
        if slots is None
        else {"used": slots.used, "allowed": slots.allowed, "pooler": slots.pooler},
    }
