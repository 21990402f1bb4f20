"""Backend-independent interface for reporting metrics.

Names and labels are defined in `oah/adapters/prometheus/metrics.py`. That adapter raises `Broken` for an unknown name,
label or label value, so typos fail in tests. Label values come from fixed sets or configuration and are never IDs. A
trailing underscore is dropped: `class_="interactive"` sets the label `class`.
"""

from collections.abc import Mapping
from typing import NamedTuple, Protocol


class Telemetry(Protocol):
    """Thread-safe counters, gauges and histograms. Calls never block or fail because a collector is unreachable."""

    def count(self, name: str, value: float = 1, **labels: str) -> None:
        """Add `value` (≥ 0) to a counter."""

    def gauge(self, name: str, value: float, **labels: str) -> None:
        """Set a gauge."""

    def observe(self, name: str, value: float, **labels: str) -> None:
        """Add an observation to a histogram. Durations are in seconds and sizes in bytes."""

    def remove_gauge(self, name: str, **labels: str) -> None:
        """Remove a gauge series that would otherwise go stale, such as that of a lane no longer served."""


class Series(NamedTuple):
    """One series of a metric. `labels` has the values in their declared order, followed by a bucket's bound."""

    metric: str
    labels: tuple[str, ...]
    suffix: str = ""


class TotalsTelemetry(Protocol):
    """Exposes counters and histograms whose values are kept outside the process."""

    def set_totals(self, values: Mapping[Series, float]) -> None:
        """Replace the values of all series that are kept outside the process, in one step."""


class NullTelemetry:
    """Telemetry that discards all metrics."""

    def count(self, name: str, value: float = 1, **labels: str) -> None: ...

    def gauge(self, name: str, value: float, **labels: str) -> None: ...

    def observe(self, name: str, value: float, **labels: str) -> None: ...

    def remove_gauge(self, name: str, **labels: str) -> None: ...
