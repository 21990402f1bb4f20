"""Types and helpers for declaring metrics."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum


class Kind(StrEnum):
    """Prometheus metric type."""

    COUNTER = "counter"
    GAUGE = "gauge"
    HISTOGRAM = "histogram"


@dataclass(frozen=True, slots=True)
class Metric:
    """A metric definition. `labels` maps each label to its allowed values, or to None if any value is allowed."""

    name: str
    kind: Kind
    help: str
    labels: Mapping[str, frozenset[str] | None] = field(default_factory=dict)
    buckets: tuple[float, ...] = ()


def of(*values: str) -> frozenset[str]:
    """Return the set of allowed values for a label."""
    return frozenset(values)


def counter(name: str, help_: str, /, **labels: frozenset[str] | None) -> Metric:
    """Define a counter. Trailing underscores are stripped from label names."""
    return Metric(name, Kind.COUNTER, help_, {key.rstrip("_"): values for key, values in labels.items()})


def gauge(name: str, help_: str, /, **labels: frozenset[str] | None) -> Metric:
    """Define a gauge. Trailing underscores are stripped from label names."""
    return Metric(name, Kind.GAUGE, help_, {key.rstrip("_"): values for key, values in labels.items()})


def histogram(name: str, help_: str, buckets: tuple[float, ...], /, **labels: frozenset[str] | None) -> Metric:
    """Define a histogram with the given upper bucket bounds. Trailing underscores are stripped from label names."""
    return Metric(name, Kind.HISTOGRAM, help_, {key.rstrip("_"): values for key, values in labels.items()}, buckets)
