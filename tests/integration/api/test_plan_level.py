"""The level `plan` is stored as `read_only` with a mark, because releases up to 0.5.0 fail on an unknown level."""

import json
import sqlite3
from contextlib import closing

import pytest

from oah.core.specs.session import SessionSpec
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


def test_session_keeps_the_level_through_other_changes(api, sql):
    client = api.client()
    session = client.create_session(**PLAN)["id"]
    assert read(sql, "options", "sessions")["permissions"] == "read_only"
    assert client.update_session(session, model="large")["permissions"] == "plan"
    assert "oah.plan" not in client.session(session)
    for level in ("read_only", "plan"):
        assert client.update_session(session, permissions=level)["permissions"] == level
        assert read(sql, "options", "sessions")["permissions"] == "read_only"


def test_level_that_an_earlier_release_has_set_overrides_the_mark(api, sql):
    session = api.client().create_session(**PLAN)["id"]
    sql.execute("UPDATE sessions SET options = json_set(options, '$.permissions', 'edit')")
    assert api.client().session(session)["permissions"] == "edit"


@pytest.mark.parametrize("fields", [PLAN, PLAN | {"metadata": {"team": "a"}, "project_config": "none"}])
def test_templates_are_stored_with_fields_that_earlier_releases_accept(api, sql, fields):
    client = api.client()
    assert client.update_workspace("default", defaults=fields)["defaults"] == fields
    assert client.create_session()["permissions"] == "plan"
    with api.http("runner") as http:
        body = {"name": "n", "cron": "@daily", "session": fields, "run": {"input": "tick"}}
        assert http.post("/v1/schedules", json=body).json()["session"] == fields
        created = read(sql, "template", "schedules")["session"]
        assert http.patch("/v1/schedules/n", json={"run": {"input": "tock"}}).json()["session"] == fields
    changed = read(sql, "template", "schedules")["session"]
    for stored in (read(sql, "defaults", "workspaces"), created, changed):
        assert SessionSpec.parse(stored).permissions == "read_only"
        assert "project_config" not in stored
