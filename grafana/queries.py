"""Build PromQL from bare metric names. `restrict` adds the dashboard's variables to each of them."""

import re

from oah.adapters.prometheus.metrics import TABLE

SELECTOR = re.compile(r"\b((?:oah|process)_(?!deployment)\w+|up|ALERTS)\b(?:\{([^}]*)\})?")
DEPLOYMENT = 'oah_deployment="$deployment", cluster=~"$cluster|"'
"""A Prometheus adds an external label only to the series that it sends away, so its own series have no cluster."""
HAS_LEADER = "group(oah_queued_runs)"
"""1 while a leader exports its measurements, and otherwise absent."""


def restrict(query: str) -> str:
    """Limit each selector to the chosen deployment, and to the chosen pools if its metric has that label."""

    def add_matchers(selector: re.Match[str]) -> str:
        name, own = selector.groups()
        metric = TABLE.get(re.sub(r"_(bucket|sum|count)$", "", name))
        has_pool = name == "ALERTS" or (metric is not None and "pool" in metric.labels)
        # A problem or an alert without a pool concerns every pool.
        matchers = (DEPLOYMENT, 'pool=~"$pool|"' if has_pool else "", own)
        return f"{name}{{{', '.join(filter(None, matchers))}}}"

    return SELECTOR.sub(add_matchers, query)


def current(query: str) -> str:
    """Hide a result unless a leader has measured recently. A leader that cannot measure keeps its last values."""
    return f'({query}) and on () {HAS_LEADER} unless on () oah_duty_delay_seconds{{loop="gauges"}} > 60'


def leader_count(query: str) -> str:
    """Show a missing series as zero, but only while the leader's measurements are current."""
    return current(f"{query} or vector(0)")


def growth(selector: str, by: str = "") -> str:
    """Return the increase of a total from SQL in the time range, without extrapolation and across leaders."""
    labels = _list_labels(selector)
    first = f"min by ({labels}) (min_over_time({selector}[$__range]))"
    return f"sum by ({by}) (max by ({labels}) ({selector}) - {first})"


def current_total(query: str) -> str:
    """Show a missing total from SQL as zero, unless the leader's release is too old to export totals."""
    return current(f"{query} or 0 * max(oah_problems)")


def total_rate(selector: str, by: str) -> str:
    """Return the rate per second of a total from SQL. Successive leaders export the same total, so one counts."""
    return f"sum by ({by}) (max by ({_list_labels(selector)}) (rate({selector}[$__rate_interval])))"


def rate(selector: str, by: str = "") -> str:
    """Return the rate per second of a counter that each process keeps."""
    return f"sum by ({by}) (rate({selector}[$__rate_interval]))"


def per_minute(selector: str, by: str = "") -> str:
    """Return that rate per minute."""
    return f"60 * {rate(selector, by)}"


def mean(histogram: str, by: str) -> str:
    """Return a histogram's mean, which needs none of its buckets."""
    return f"{rate(f'{histogram}_sum', by)} / ({rate(f'{histogram}_count', by)} > 0)"


def p95(histogram: str, by: str = "") -> str:
    """Return a histogram's 95th percentile, wherever it has observations."""
    return f"histogram_quantile(0.95, {rate(f'{histogram}_bucket', f'le, {by}' if by else 'le')}) >= 0"


def by_worker(query: str) -> str:
    """Add the `worker` label to the series of the workers in the chosen pools, and keep the ten highest."""
    return f"topk(10, {query} * on (instance) group_left (worker) topk by (instance) (1, oah_worker_info))"


def _list_labels(selector: str) -> str:
    name = selector.partition("{")[0]
    bound = ["le"] if name.endswith("_bucket") else []
    return ", ".join([*TABLE[name.removesuffix("_bucket")].labels, *bound])
