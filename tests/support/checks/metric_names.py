"""The names of the series that a query may use."""

from oah.adapters.prometheus.metrics import METRICS, Kind

STANDARD: frozenset[str] = frozenset(
    {
        "process_cpu_seconds_total",
        "process_max_fds",
        "process_open_fds",
        "process_resident_memory_bytes",
        "process_start_time_seconds",
        "process_virtual_memory_bytes",
        "up",
    }
)
"""Series added by the client library or the scraper, which dashboards may also use."""


def exposed_names() -> frozenset[str]:
    """Return all queryable series names, including each histogram's `_bucket`, `_sum` and `_count`."""
    names = set(STANDARD)
    for metric in METRICS:
        if metric.kind is Kind.HISTOGRAM:
            names |= {f"{metric.name}_bucket", f"{metric.name}_sum", f"{metric.name}_count"}
        else:
            names.add(metric.name)
    return frozenset(names)
