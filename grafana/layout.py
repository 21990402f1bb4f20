"""Arrange rows of panels as a dashboard, with the variables and annotations that all dashboards share."""

from collections.abc import Iterator, Sequence

from grafana.panels import DATASOURCE, Json, stat
from grafana.queries import DEPLOYMENT, current, restrict

_COLUMNS = 24
_LEADER = stat(
    "Leader",
    "Whether one controller leads and measures. If not, an empty panel does not mean that nothing is wrong.",
    f"{current('clamp_max(sum(oah_leader), 2)')} or vector(0)",
    colors={0: "red", 1: "green", 2: "red"},
    texts={0: "Missing", 1: "Up", 2: "Several"},
)


def dashboard(uid: str, title: str, stats: Sequence[Json], *rows: Sequence[Json]) -> Json:
    """Build a dashboard whose first row has the leader's state and `stats`."""
    panels = list(_place([[_LEADER, *stats], *rows]))
    links = {"type": "dashboards", "title": "OAH", "tags": ["oah"], "asDropdown": True}
    return {
        "uid": uid,
        "title": f"OAH / {title}",
        "tags": ["oah"],
        "schemaVersion": 39,
        "editable": True,
        "graphTooltip": 1,
        "refresh": "30s",
        "time": {"from": "now-1h", "to": "now"},
        "templating": {"list": list(_list_variables(has_pools="$pool" in str(panels)))},
        "annotations": {"list": _list_annotations()},
        "links": [links | {"includeVars": True, "keepTime": True}],
        "panels": panels,
    }


def _place(rows: Sequence[Sequence[Json]]) -> Iterator[Json]:
    """Divide each row's width by the panels' shares."""
    top = 0
    for row in rows:
        shares = [panel["gridPos"]["w"] for panel in row]
        edges = [_COLUMNS * sum(shares[:index]) // sum(shares) for index in range(len(row) + 1)]
        height = max(panel["gridPos"]["h"] for panel in row)
        for panel, left, right in zip(row, edges, edges[1:], strict=False):
            yield panel | {"gridPos": {"x": left, "y": top, "w": right - left, "h": height}}
        top += height


def _list_variables(*, has_pools: bool) -> Iterator[Json]:
    def choose(name: str, selector: str, label: str) -> Json:
        source = {"type": "query", "datasource": DATASOURCE, "query": f"label_values({selector}, {label})"}
        return {"name": name, "label": name.capitalize(), **source, "refresh": 2, "sort": 1}

    yield {"name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus"}
    yield choose("cluster", "oah_build_info", "cluster")
    yield choose("deployment", 'oah_build_info{cluster=~"$cluster|"}', "oah_deployment")
    if has_pools:
        every = {"multi": True, "includeAll": True, "allValue": ".*", "current": {"text": "All", "value": "$__all"}}
        yield choose("pool", f"oah_pool_slots{{{DEPLOYMENT}}}", "pool") | every


def _list_annotations() -> list[Json]:
    def mark(name: str, text: str, query: str) -> Json:
        style = {"enable": True, "iconColor": "purple", "titleFormat": text}
        return {"name": name, "datasource": DATASOURCE, "expr": restrict(query), **style}

    # Workers also start when a pool grows, so only the other processes mark a deploy.
    starts = 'oah_build_info{process=~"api|controller"} * on (job, instance) group_left () process_start_time_seconds'
    return [
        mark("Deploys", "{{process}} {{version}} started", f"1000 * {starts}") | {"useValueForTime": True},
        mark("Rolling restarts", "Rolling restart", "max(oah_rollouts_open) > 0"),
    ]
