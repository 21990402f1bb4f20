"""Session fields are stored so that the previous release reads them, and earlier forms stay readable."""

import json
import sqlite3
from contextlib import closing

import pytest

from oah.core.model.fields import PREVIOUS_RELEASE, SESSION_FIELDS, list_new_session_fields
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


def test_new_fields_are_those_that_the_previous_release_lacks():
    requests = (RELEASES / PREVIOUS / "requests.txt").read_text().splitlines()
    new = [name for name in SESSION_FIELDS if f"POST /v1/sessions body.{name}" not in requests]
    assert (PREVIOUS_RELEASE, list_new_session_fields()) == (PREVIOUS, new), "set `since` in oah/core/model/fields.py"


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
