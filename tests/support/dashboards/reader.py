"""Send a dashboard's queries to Prometheus, as Grafana does."""

import json
import math
import time

from tests.support.source import ROOT

DASHBOARDS = {path.stem: json.loads(path.read_text()) for path in (ROOT / "grafana" / "dashboards").glob("*.json")}


def interpolate(query, **variables):
    defaults = {"deployment": "local", "cluster": "", "pool": ".*", "__range": "1h", "__rate_interval": "1h"}
    for name, value in (defaults | variables).items():
        query = query.replace(f"${name}", value)
    return query


def list_panels():
    return [panel for dashboard in DASHBOARDS.values() for panel in dashboard["panels"]]


def find_query(dashboard, title, **variables):
    [[target]] = (panel["targets"] for panel in DASHBOARDS[dashboard]["panels"] if panel["title"] == title)
    return interpolate(target["expr"], **variables)


def read_stats(prometheus, dashboard="overview"):
    """Return the value of each stat panel by its title. None stands for "No data"."""
    stats = {}
    for title in (panel["title"] for panel in DASHBOARDS[dashboard]["panels"] if panel["type"] == "stat"):
        [stats[title]] = [value for _, value in prometheus.series(find_query(dashboard, title))] or [None]
    return stats


def save_dashboards(prometheus, directory, since, *, rate_interval="20s"):
    """Write each dashboard with its data since a Unix time, for `python -m tests.support.dashboards`."""
    end = math.ceil(time.time())
    step = max(2, (end - since) // 60)
    period = {"start": end - (end - since) // step * step, "end": end, "step": step}

    def evaluate(target):
        query = interpolate(target["expr"], __range=f"{end - since:.0f}s", __rate_interval=rate_interval)
        path, times = ("query", {"time": end}) if target.get("instant") else ("query_range", period)
        return target | {"result": prometheus.get(path, query=query, **times)["result"]}

    directory.mkdir()
    for name, dashboard in DASHBOARDS.items():
        panels = [panel | {"targets": list(map(evaluate, panel["targets"]))} for panel in dashboard["panels"]]
        (directory / f"{name}.json").write_text(json.dumps({"title": dashboard["title"], "panels": panels, **period}))
