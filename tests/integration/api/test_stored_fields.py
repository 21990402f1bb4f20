"""Session fields are stored so that the previous release reads them, and earlier forms stay readable."""

import json
import sqlite3
from contextlib import closing

import pytest

from oah.core.model.fields import (
    PREVIOUS_RELEASE,
    RUN_FIELDS,
    SESSION_FIELDS,
    FieldRule,
    ForChild,
    Update,
    list_new_fields,
)
from oah.core.model.stored import is_restriction
from tests.compatibility.deployment import RELEASES
from tests.compatibility.versions import PREVIOUS
from tests.support.harnesses.api import deploy
from tests.support.servers.servers_redis import FakeServer

PLAN = {"agent": "shell", "permissions": "plan"}


@pytest.fixture
def api(sqlite_url, tmp_path):
    with closing(FakeServer().broker()) as broker, deploy(sqlite_url, broker, tmp_path) as deployment:
        yield deployment


@pytest.fixture
def sql(sqlite_url):
    with closing(sqlite3.connect(sqlite_url.removeprefix("sqlite:///"), isolation_level=None)) as connection:
        yield connection


def read(sql, column, table):
    return json.loads(sql.execute(f"SELECT {column} FROM {table} WHERE {column} LIKE '%permissions%'").fetchone()[0])


@pytest.mark.parametrize(("route", "rules"), [("sessions", SESSION_FIELDS), ("sessions/{}/runs", RUN_FIELDS)])
def test_new_fields_are_those_that_the_previous_release_lacks(route, rules):
    requests = (RELEASES / PREVIOUS / "requests.txt").read_text().splitlines()
    new = [name for name in rules if f"POST /v1/{route} body.{name.replace('run_class', 'class')}" not in requests]
    assert (PREVIOUS_RELEASE, list_new_fields(rules)) == (PREVIOUS, new), "set `since` in oah/core/model/fields.py"
    limiting = [name for name in new if rules[name].child is ForChild.NARROWING]
    assert all(map(is_restriction, limiting)), "an older release must recognize a restriction by its name"


@pytest.mark.parametrize(("name", "value", "is_hidden"), [("priority", 5, True), ("max_retries", 2, False)])
def test_new_run_field_is_hidden_from_the_previous_release_unless_it_restricts(
    api, sql, monkeypatch, name, value, is_hidden
):
    monkeypatch.setitem(RUN_FIELDS, name, FieldRule(ForChild.FREE, Update.FIXED, (), since="99.0.0"))
    with api.http("runner") as http:
        body = {"name": "n", "cron": "@daily", "session": PLAN, "run": {"input": "tick", name: value}}
        assert http.post("/v1/schedules", json=body).json()["run"][name] == value
    assert (name not in read(sql, "template", "schedules")["run"]) == is_hidden


@pytest.mark.parametrize(("level", "shown"), [("read_only", "plan"), ("edit", "edit")])
def test_marker_of_an_earlier_release_counts_only_beside_read_only(api, sql, level, shown):
    client = api.client()
    session = client.create_session(**PLAN)["id"]
    assert read(sql, "options", "sessions") == {"permissions": "plan"}
    sql.execute("UPDATE sessions SET options = ?", [json.dumps({"permissions": level, "oah.plan": True})])
    assert client.update_session(session, model="large")["permissions"] == shown
    assert read(sql, "options", "sessions") == {"permissions": shown, "model": "large"}


def test_template_of_an_earlier_release_is_read(api, sql):
    marks = {"oah.plan": True, "oah.project_config": "none", "oah.messages_from": "related"}
    stored = {"agent": "shell", "permissions": "read_only", "metadata": {"team": "a", **marks}}
    sql.execute("UPDATE workspaces SET defaults = ?", [json.dumps(stored)])
    expected = PLAN | {"metadata": {"team": "a"}, "project_config": "none", "messages_from": "related"}
    assert api.client().workspace("default")["defaults"] == expected


@pytest.mark.parametrize(("previous", "is_hidden"), [("0.7.0", True), (PREVIOUS, False)])
def test_template_hides_only_the_fields_that_the_previous_release_refuses(api, sql, monkeypatch, previous, is_hidden):
    monkeypatch.setattr("oah.core.model.fields.PREVIOUS_RELEASE", previous)
    fields = PLAN | {"metadata": {"team": "a"}, "project_config": "none", "messages_from": "related"}
    assert api.client().update_workspace("default", defaults=fields)["defaults"] == fields
    with api.http("runner") as http:
        body = {"name": "n", "cron": "@daily", "session": fields, "run": {"input": "tick"}}
        assert http.post("/v1/schedules", json=body).json()["session"] == fields
        assert http.patch("/v1/schedules/n", json={"run": {"input": "tock"}}).json()["session"] == fields
    for stored in (read(sql, "defaults", "workspaces"), read(sql, "template", "schedules")["session"]):
        assert (stored["permissions"], stored["project_config"]) == ("plan", "none")
        assert ("messages_from" not in stored) == is_hidden
