"""Implement the telemetry port with prometheus_client.

Each instance has its own registry, so several can share a test process. Counters with closed labels start at zero, so
rates exist before the first event. Gauges are exposed only once set, which keeps a worker from reporting zero queued
runs.
"""

import itertools
import math
import threading
from collections.abc import Callable, Iterable, Mapping

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, ProcessCollector
from prometheus_client import Metric as MetricFamily
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest

from oah.adapters.prometheus.metrics import MAX_OPEN_LABEL_VALUES, METRICS, OTHER, TOTALS, Kind, Metric
from oah.errors import Broken
from oah.ports.telemetry import Series

CONTENT_TYPE = CONTENT_TYPE_LATEST

_MAX_INITIAL_SERIES = 128
"""Maximum number of label combinations for which a counter is initialised to zero."""


class _Registry(CollectorRegistry):
    """Registry that adapts the library's output to the Prometheus text format, and adds the totals from SQL."""

    totals: Iterable[MetricFamily] = ()

    def collect(self) -> Iterable[MetricFamily]:
        yield from self.totals
        for family in super().collect():
            # Prometheus would store every creation time as a series of its own.
            created = f"{family.name}_created"
            family.samples = [sample for sample in family.samples if sample.name != created]
            # The format reserves this label for summaries, but allows it on untyped metrics. Queries are unaffected.
            if family.samples and "quantile" in family.samples[0].labels:
                family.type = "unknown"
            yield family


class PrometheusTelemetry:
    """`Telemetry` backed by one registry. `exposition` produces the `/metrics` response."""

    def __init__(self, *, process: str, version: str, metrics: Iterable[Metric] = METRICS) -> None:
        self._scrape_hooks: list[Callable[[], None]] = []
        self._registry = _Registry(auto_describe=False)
        self._lock = threading.Lock()
        self._definitions: dict[str, Metric] = {}
        self._counters: dict[str, Counter] = {}
        self._gauges: dict[str, Gauge] = {}
        self._histograms: dict[str, Histogram] = {}
        # Every run updates several series, so each series is validated once and then cached.
        self._counter_cache: dict[tuple[object, ...], Counter] = {}
        self._histogram_cache: dict[tuple[object, ...], Histogram] = {}
        self._exposed_gauges: set[str] = set()
        self._label_values: dict[tuple[str, str], set[str]] = {}
        for metric in metrics:
            if metric not in TOTALS:
                self._add(metric)
        ProcessCollector(registry=self._registry)
        self.gauge("oah_build_info", 1, version=version, process=process)

    def count(self, name: str, value: float = 1, **labels: str) -> None:
        """Increment a counter. Raises Broken for an undeclared metric or label, or a negative value."""
        if value < 0 or math.isnan(value):
            raise Broken(f"counter {name} cannot grow by {value}")
        series = (name, *labels.items())
        counter = self._counter_cache.get(series)
        if counter is None:
            definition = self._get_definition(name, Kind.COUNTER)
            checked = self._validate_labels(definition, labels)
            counter = self._counters[name].labels(**checked) if definition.labels else self._counters[name]
            if _labels_unchanged(checked, labels):
                self._counter_cache[series] = counter
        counter.inc(value)

    def gauge(self, name: str, value: float, **labels: str) -> None:
        """Set a gauge. Raises Broken for an undeclared metric or label."""
        definition = self._get_definition(name, Kind.GAUGE)
        gauge = self._gauges[name]
        checked = self._validate_labels(definition, labels)
        with self._lock:
            if definition.labels:
                gauge.labels(**checked).set(value)
            else:
                gauge.set(value)
            if name not in self._exposed_gauges:
                self._exposed_gauges.add(name)
                self._registry.register(gauge)

    def observe(self, name: str, value: float, **labels: str) -> None:
        """Add an observation to a histogram. Raises Broken for an undeclared metric or label."""
        series = (name, *labels.items())
        histogram = self._histogram_cache.get(series)
        if histogram is None:
            definition = self._get_definition(name, Kind.HISTOGRAM)
            checked = self._validate_labels(definition, labels)
            histogram = self._histograms[name].labels(**checked) if definition.labels else self._histograms[name]
            if _labels_unchanged(checked, labels):
                self._histogram_cache[series] = histogram
        histogram.observe(value)

    def remove_gauge(self, name: str, **labels: str) -> None:
        """Remove one series of a gauge, or all of them if no labels are given.

        Raises Broken for an undeclared metric.
        """
        definition = self._get_definition(name, Kind.GAUGE)
        gauge = self._gauges[name]
        with self._lock:
            if labels:
                checked = self._validate_labels(definition, labels)
                gauge.remove(*(checked[key] for key in definition.labels))
                return
            if definition.labels:
                gauge.clear()
            for key in definition.labels:
                self._label_values.pop((name, key), None)
            if name in self._exposed_gauges:
                self._exposed_gauges.discard(name)
                self._registry.unregister(gauge)

    def set_totals(self, values: Mapping[Series, float]) -> None:
        """Replace the series of the metrics in `TOTALS`."""
        families = {each.name: MetricFamily(each.name.removesuffix("_total"), each.help, each.kind) for each in TOTALS}
        label_names = {each.name: (*each.labels, "le") for each in TOTALS}
        for series, value in values.items():
            labels = dict(zip(label_names[series.metric], series.labels, strict=False))
            families[series.metric].add_sample(series.metric + series.suffix, labels, value)
        self._registry.totals = [family for family in families.values() if family.samples]

    def before_scrapes(self, hook: Callable[[], None]) -> None:
        """Register a function that `exposition` calls first. It may block while it updates metrics."""
        self._scrape_hooks.append(hook)

    def exposition(self) -> tuple[bytes, str]:
        """Return the serialised metrics and their content type."""
        for hook in self._scrape_hooks:
            hook()
        return generate_latest(self._registry), CONTENT_TYPE

    def value(self, name: str, **labels: str) -> float | None:
        """Return a sample's current value, or None if it is not exposed."""
        return self._registry.get_sample_value(name, {key.rstrip("_"): text for key, text in labels.items()})

    def _add(self, metric: Metric) -> None:
        if metric.name in self._definitions:
            raise Broken(f"metric {metric.name} is defined twice")
        self._definitions[metric.name] = metric
        labels = tuple(metric.labels)
        match metric.kind:
            case Kind.COUNTER:
                counter = Counter(metric.name, metric.help, labels, registry=self._registry)
                self._counters[metric.name] = counter
                self._initialize_series(metric, counter)
            case Kind.GAUGE:
                self._gauges[metric.name] = Gauge(metric.name, metric.help, labels, registry=None)
            case Kind.HISTOGRAM:
                self._histograms[metric.name] = Histogram(
                    metric.name, metric.help, labels, registry=self._registry, buckets=metric.buckets
                )

    @staticmethod
    def _initialize_series(metric: Metric, counter: Counter) -> None:
        closed = [values for values in metric.labels.values() if values is not None]
        if not closed or len(closed) < len(metric.labels) or math.prod(map(len, closed)) > _MAX_INITIAL_SERIES:
            return
        for combination in itertools.product(*map(sorted, closed)):
            counter.labels(*combination)

    def _get_definition(self, name: str, kind: Kind) -> Metric:
        definition = self._definitions.get(name)
        if definition is None or definition.kind is not kind:
            raise Broken(f"{kind} {name} is not in the metric catalog")
        return definition

    def _validate_labels(self, row: Metric, labels: Mapping[str, str]) -> dict[str, str]:
        given = {key.rstrip("_"): str(value) for key, value in labels.items()}
        if given.keys() != row.labels.keys():
            raise Broken(f"metric {row.name} has the labels {sorted(row.labels)}, not {sorted(given)}")
        for key, value in given.items():
            closed = row.labels[key]
            if closed is None:
                given[key] = self._limit_cardinality(row.name, key, value)
            elif value not in closed:
                raise Broken(f"label {key} of {row.name} cannot be {value!r}")
        return given

    def _limit_cardinality(self, name: str, key: str, value: str) -> str:
        seen = self._label_values.setdefault((name, key), set())
        if value in seen:
            return value
        if len(seen) >= MAX_OPEN_LABEL_VALUES:
            return OTHER
        seen.add(value)
        return value


def _labels_unchanged(checked: Mapping[str, str], labels: Mapping[str, str]) -> bool:
    """Return whether no label value was replaced by `other`. Caching only such series keeps the cache bounded."""
    return all(checked[key.rstrip("_")] == value for key, value in labels.items())
