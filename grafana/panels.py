"""Build the JSON of each kind of panel. Queries are given as a mapping from legend to PromQL."""

import re
import zlib
from collections.abc import Mapping
from typing import Any

from grafana.queries import restrict

Json = dict[str, Any]
DATASOURCE = {"type": "prometheus", "uid": "${datasource}"}
_COLORS_BY_NAME = {
    "green": r"completed|confirmed|delivered|acked|consumed|ok|2\d\d",
    "red": r"\w*failed|timed_out|dlq|rejected|refused|provider_\w+|5\d\d",
    "super-light-red": "task_failed",
    "orange": r"retried|retry_scheduled|4\d\d",
    "#8e8e8e": "cancelled",
}
"""Colours for the last word of a series' name. A later entry wins."""


def stat(
    title: str,
    description: str,
    query: str,
    *,
    unit: str = "short",
    colors: Mapping[float, str] | None = None,
    texts: Mapping[int, str] | None = None,
) -> Json:
    """Show one current value. No result is a red "No data", and a share of nothing is "No runs".

    Args:
        colors: The colour from each value upwards.
        texts: Words that replace some values.
    """
    steps = [{"value": start or None, "color": color} for start, color in (colors or {0: "text"}).items()]
    mappings = [
        {"type": "special", "options": {"match": "null", "result": {"text": "No data", "color": "red"}}},
        {"type": "special", "options": {"match": "nan", "result": {"text": "No runs", "color": "text"}}},
    ]
    if texts:
        mappings.append({"type": "value", "options": {str(value): {"text": text} for value, text in texts.items()}})
    thresholds = {"mode": "absolute", "steps": steps}
    defaults = {**_format(unit), "color": {"mode": "thresholds"}, "thresholds": thresholds, "mappings": mappings}
    return _build("stat", title, description, {title: query}, height=3) | {
        "fieldConfig": {"defaults": defaults, "overrides": []},
        "options": {"reduceOptions": {"calcs": ["last"]}, "colorMode": "value", "graphMode": "none"},
    }


def lines(title: str, description: str, queries: Mapping[str, str], *, unit: str = "short") -> Json:
    """Draw levels over time. Missing data leaves a gap."""
    style = {"drawStyle": "line", "lineWidth": 2, "showPoints": "auto", "spanNulls": False}
    if unit == "percentunit":
        style["axisSoftMax"] = 1
    return _build_graph(title, description, queries, {"unit": unit, "custom": style})


def bars(title: str, description: str, queries: Mapping[str, str], *, unit: str = "short") -> Json:
    """Stack amounts over time, and leave out the series that are zero."""
    style = {"drawStyle": "bars", "fillOpacity": 80, "showPoints": "never", "stacking": {"mode": "normal"}}
    positive = {legend: f"{query} > 0" for legend, query in queries.items()}
    return _build_graph(title, description, positive, {"unit": unit, "noValue": "None reported", "custom": style})


def faults(title: str, description: str, queries: Mapping[str, str], *, unit: str = "short") -> Json:
    """Draw bars in shades of red, for series that a healthy deployment does not have."""
    panel = bars(title, description, queries, unit=unit)
    panel["fieldConfig"]["defaults"]["color"] = {"mode": "shades", "fixedColor": "red"}
    panel["fieldConfig"]["overrides"] = []
    return panel


def table(
    title: str,
    description: str,
    query: str,
    columns: Mapping[str, str],
    *,
    unit: str = "short",
    states: Mapping[str, tuple[str, str]] | None = None,
) -> Json:
    """List the current series of a query.

    Args:
        columns: The heading of each label to show. The series' value is called `Value`.
        states: The text and colour for values of the first column. With these, any other value is red.
    """
    overrides = []
    if states:
        options = {value: {"text": text, "color": color} for value, (text, color) in states.items()}
        properties = {
            "mappings": [{"type": "value", "options": options}],
            "color": {"mode": "fixed", "fixedColor": "red"},
            "custom.cellOptions": {"type": "color-background", "mode": "basic"},
            "custom.width": 290,
        }
        overrides.append(_override("byName", next(iter(columns.values())), properties))
    if "cause" in columns:  # An error code is longer than an equal share of the table.
        overrides.append(_override("byName", columns["cause"], {"custom.minWidth": 190}))
    unknown = {"type": "special", "options": {"match": "nan", "result": {"text": "?"}}}
    defaults = {**_format(unit), "mappings": [unknown], "custom": {"minWidth": 80}}
    order = {label: index for index, label in enumerate(columns)}
    return _build("table", title, description, {"": query}, height=6) | {
        "fieldConfig": {"defaults": defaults, "overrides": overrides},
        "options": {"showHeader": True, "cellHeight": "sm"},
        "transformations": [
            {"id": "filterFieldsByName", "options": {"include": {"names": list(columns)}}},
            {"id": "organize", "options": {"indexByName": order, "renameByName": dict(columns)}},
        ],
    }


def linked(uid: str, panel: Json) -> Json:
    """Link a panel to the dashboard with its details."""
    return panel | {"links": [{"title": "Details", "url": f"/d/{uid}?${{__url_time_range}}&${{__all_variables}}"}]}


def wide(panel: Json, *, shares: int = 2) -> Json:
    """Give a panel several shares of its row. Any other panel has one."""
    return panel | {"gridPos": panel["gridPos"] | {"w": shares}}


def _build_graph(title: str, description: str, queries: Mapping[str, str], defaults: Json) -> Json:
    shows_results = any(re.search(r"{{(outcome|status|state|result)}}", legend) for legend in queries)
    overrides = [
        _override("byRegexp", f"/(^| )({names})$/", {"color": {"mode": "fixed", "fixedColor": color}})
        for color, names in _COLORS_BY_NAME.items()
        if shows_results
    ]
    defaults = {"min": 0, "color": {"mode": "palette-classic"}, **defaults}
    legend = {"showLegend": True, "displayMode": "list", "placement": "bottom", "calcs": []}
    return _build("timeseries", title, description, queries, height=7) | {
        "fieldConfig": {"defaults": defaults, "overrides": overrides},
        "options": {"legend": legend, "tooltip": {"mode": "multi", "sort": "desc"}},
    }


def _build(kind: str, title: str, description: str, queries: Mapping[str, str], *, height: int) -> Json:
    is_graph = kind == "timeseries"
    mode = {"instant": not is_graph, "range": is_graph, "format": "table" if kind == "table" else "time_series"}
    return {
        "id": zlib.crc32(title.encode()) % 100_000,  # Alerts link to it, so it must not depend on the layout.
        "type": kind,
        "title": title,
        "description": description,
        "datasource": DATASOURCE,
        "gridPos": {"h": height, "w": 1},
        "targets": [
            {"refId": chr(ord("A") + index), "expr": restrict(query), "legendFormat": legend, **mode}
            for index, (legend, query) in enumerate(queries.items())
        ],
    }


def _format(unit: str) -> Json:
    return {"unit": unit, "decimals": 2} if unit == "currencyUSD" else {"unit": unit}


def _override(matcher: str, pattern: str, properties: Json) -> Json:
    values = [{"id": name, "value": value} for name, value in properties.items()]
    return {"matcher": {"id": matcher, "options": pattern}, "properties": values}
