"""Check code, dashboards and alerts against the metric definitions."""

import ast
import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from grafana.generate import render_files
from oah.adapters.prometheus.metrics import TABLE, Kind
from tests.support.checks.metric_names import exposed_names
from tests.support.dashboards import reader
from tests.support.source import PACKAGE, ROOT, calls, files, name, python

KINDS = {"count": Kind.COUNTER, "gauge": Kind.GAUGE, "observe": Kind.HISTOGRAM, "remove_gauge": Kind.GAUGE}
SERIES = re.compile(r"\b((?:oah|process)[_:][a-z0-9_:]+|up|ALERTS)\b")
FUNCTIONS_LABELS = re.compile(r"\b(?:by|without|on|ignoring|group_left|group_right)\s*\(([^)]*)\)")
MATCHERS = re.compile(r"\b((?:oah|process)_[a-z0-9_]+)\s*\{([^}]*)\}")
SCRAPE_LABELS = {"le", "job", "instance", "pod", "namespace", "quantile", "oah_deployment", "cluster"}
RULES = yaml.safe_load((ROOT / "deploy" / "prometheus" / "rules.yml").read_text())["groups"][0]["rules"]
ALERTS = [rule for rule in RULES if "alert" in rule]


def _reports() -> Iterator[tuple[Path, ast.Call, str, str]]:
    for path in python():
        for call in calls(path):
            method = call.func.attr if isinstance(call.func, ast.Attribute) else ""
            first = call.args[0] if call.args else None
            if method in KINDS and isinstance(first, ast.Constant) and str(first.value).startswith("oah_"):
                yield path, call, method, str(first.value)


def test_code_reports_only_declared_metrics() -> None:
    for path, call, method, metric in _reports():
        where = f"{name(path)}:{call.lineno} {metric}"
        assert metric in TABLE, where
        row = TABLE[metric]
        assert row.kind is KINDS[method], where
        given = {one.arg.rstrip("_"): one.value for one in call.keywords if one.arg and one.arg != "value"}
        dynamic = any(one.arg is None for one in call.keywords)
        if not dynamic and not (method == "remove_gauge" and not given):
            assert given.keys() == row.labels.keys(), where
        for label, value in given.items():
            closed = row.labels[label]
            if closed is not None and isinstance(value, ast.Constant):
                assert value.value in closed, f"{where} {label}={value.value}"


def test_every_declared_metric_is_reported() -> None:
    """Declare a metric together with the code that reports it."""
    text = "".join(path.read_text() for path in python() if not path.match("prometheus/metrics.py"))
    assert not {metric for metric in TABLE if f'"{metric}"' not in text}


def _expressions(document: object) -> Iterator[str]:
    if isinstance(document, dict):
        for key, value in document.items():
            if key == "expr" and isinstance(value, str):
                yield value
            else:
                yield from _expressions(value)
    elif isinstance(document, list):
        for value in document:
            yield from _expressions(value)


def _check(where: str, expression: str, recorded=frozenset()) -> None:
    bare = re.sub(r'"[^"]*"', '""', expression)
    bare_of_groups = FUNCTIONS_LABELS.sub(" ", bare)
    used = set(SERIES.findall(re.sub(r"\{[^}]*\}", "{}", bare_of_groups)))
    assert used, f"{where}: no series in {expression!r}"
    assert not used - exposed_names() - recorded - {"ALERTS"}, where
    labels = {label for series in used for label in _labels(series)} | SCRAPE_LABELS
    if used & recorded:
        labels |= {"pool", "worker"}
    if "ALERTS" in used:
        labels |= {"pool", "alertname", "severity"}
    for group in FUNCTIONS_LABELS.findall(bare):
        requested = {one.strip() for one in group.split(",") if one.strip()}
        assert requested <= labels, f"{where}: {requested - labels} in {expression!r}"
    for series, matchers in MATCHERS.findall(expression):
        for label, value in re.findall(r'(\w+)\s*(?:=~|!~|!=|=)\s*"([^"]*)"', matchers):
            assert label in set(_labels(series)) | SCRAPE_LABELS, f"{where}: {series} has no label {label}"
            closed = _row(series).labels.get(label) if _row(series) else None
            if closed is not None and "$" not in value:
                assert set(value.split("|")) <= closed, f"{where}: {label}={value!r}"


def _row(series: str):
    return TABLE.get(series) or TABLE.get(re.sub(r"_(bucket|sum|count)$", "", series))


def _labels(series: str) -> Iterator[str]:
    row = _row(series)
    yield from row.labels if row else ()


DASHBOARDS = files(".json", under=ROOT / "grafana") if (ROOT / "grafana").exists() else []


@pytest.mark.parametrize("path", DASHBOARDS, ids=name)
def test_dashboards_query_existing_metrics(path: Path) -> None:
    dashboard = json.loads(path.read_text())
    assert dashboard["title"]
    assert dashboard["uid"]
    found = list(_expressions(dashboard))
    assert found
    for expression in found:
        _check(name(path), expression)
        assert expression.count('{oah_deployment="$deployment", cluster=~"$cluster|"') == len(
            re.findall(r"(?<!{)\b(oah_|process_|up\b|ALERTS)", expression)
        )
    assert "deployment" in {variable["name"] for variable in dashboard["templating"]["list"]}


def test_generated_files_are_current() -> None:
    generated = render_files()
    assert [name(path) for path, text in generated.items() if path.read_text() != text] == [], "run make reference"
    assert set(DASHBOARDS) <= generated.keys()


def test_panels_are_described_and_stats_never_show_an_old_value() -> None:
    for dashboard in reader.DASHBOARDS.values():
        assert len({panel["id"] for panel in dashboard["panels"]}) == len(dashboard["panels"])
    for panel in reader.list_panels():
        assert panel["description"].endswith("."), panel["title"]
        assert {target["instant"] for target in panel["targets"]} == {panel["type"] != "timeseries"}, panel["title"]


def test_mail_dashboard_covers_all_mail_metrics() -> None:
    dashboard = json.loads((ROOT / "grafana" / "dashboards" / "mail.json").read_text())
    shown = {series for expression in _expressions(dashboard) for series in SERIES.findall(expression)}
    shown |= {re.sub(r"_(bucket|sum|count)$", "", series) for series in shown}
    of_mail = {
        metric
        for metric in TABLE
        if re.match(r"oah_(mail|messages?|agent_messages|wakes|gateway)_|oah_mailbox", metric)
    }
    assert len(of_mail) > 20
    assert of_mail <= shown


def test_dashboard_uids_are_unique() -> None:
    uids = [json.loads(path.read_text())["uid"] for path in DASHBOARDS]
    assert uids
    assert len(set(uids)) == len(uids)


def test_rules_query_existing_metrics_and_earlier_rules() -> None:
    earlier = set()
    for rule in RULES:
        title = rule.get("alert") or rule["record"]
        earlier.add(title)
        _check(title, rule["expr"], earlier)
        for names in re.findall(r'alertname=~?"([^"]+)"', rule["expr"]):
            assert {f"Oah{each}" for each in re.findall(r"\w+", names.replace("Oah", ""))} <= earlier, title


def test_every_alert_links_to_its_runbook() -> None:
    page = "docs/how-to/runbooks.md"
    sections = re.findall(r"^## (\w+)$", (ROOT / page).read_text(), flags=re.M)
    assert {rule["alert"]: rule["annotations"]["runbook_url"] for rule in ALERTS} == {
        section: f"{page}#{section.lower()}" for section in sections
    }
    assert all(rule["annotations"].keys() == {"summary", "runbook_url", "dashboard_url"} for rule in ALERTS)


def _find_sources(expression: str) -> set[str]:
    """Return the series that an expression reads, directly or through a recording rule."""
    names = set(SERIES.findall(expression))
    recorded = " ".join(rule["expr"] for rule in RULES if rule.get("record") in names)
    return (names | set(SERIES.findall(recorded))) - {"oah_deployment", "oah_worker_info"}


def test_every_alert_links_to_a_panel_with_its_metric() -> None:
    panels = {
        f"/d/{dashboard['uid']}?viewPanel={panel['id']}": " ".join(_expressions(panel))
        for dashboard in reader.DASHBOARDS.values()
        for panel in dashboard["panels"]
    }
    for rule in ALERTS:
        shown = panels.get(rule["annotations"]["dashboard_url"].partition("&")[0], "")
        assert _find_sources(shown) & _find_sources(rule["expr"]), rule["alert"]


def test_only_adapter_uses_prometheus_client() -> None:
    users = {name(path) for path in python() if "prometheus_client" in path.read_text()}
    assert users == {name(PACKAGE / "adapters" / "prometheus" / "telemetry.py")}
