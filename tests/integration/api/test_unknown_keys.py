"""A key that a later release has added to a stored document survives this release's writes, and is never shown."""

import json
import sqlite3
import tarfile
from contextlib import closing
from dataclasses import replace

import pytest
from sqlalchemy import JSON

from oah.adapters.sql.schema.runs import metadata
from oah.adapters.sql.store import open_store
from oah.core.model.watches.forge import ItemKind, ItemRef
from oah.errors import InvalidRequest
from tests.compatibility.deployment import RELEASES
from tests.support.harnesses.api import deploy
from tests.support.servers.servers_redis import FakeServer

KEY = "from_a_later_release"

RECORDS = {
    "workspaces.worktree": (),
    "workspaces.defaults": (),
    "sessions.home": (),
    "sessions.worktree": (),
    "sessions.usage": (),
    "sessions.options": ("repository",),
    "sessions.checkout": (),
    "run_settings.settings": ("options",),
    "runs.recovery": (),
    "runs.retry": (),
    "runs.report": ("usage",),
    "runs.options": ("publish",),
    "run_attempts.usage": (),
    "schedules.template": ("session", "run"),
    "breakers.circuit": (),
    "changes.options": ("session", "run"),
    "change_members.earlier_usage": (),
    "change_members.state": (),
    "change_firings.request": (),
    "pull_requests.checks": (),
    "repositories.fields": (),
    "rollouts.arguments": (),
    "watches.options": ("session", "run"),
    "watch_threads.state": ("seen", "past_reviews"),
}
"""OAH's own records, with the parts that get the unknown key too."""
OTHERS = {
    "A caller's own data is stored and shown unchanged.": """
        workspaces.answers sessions.env sessions.labels sessions.metadata runs.metadata run_steps.data messages.tags
    """,
    "A list of values has no keys.": """
        workspaces.allowed_hosts api_keys.scopes webhooks.events breakers.session_ids change_firings.repositories
        forge_requests.times erasures.kept_forks
    """,
    "A log entry or a message is written for its readers, so every key is public.": """
        run_events.data audit.data dead_letters.payload jobs.arguments jobs.result webhook_deliveries.log
        scale_decisions.inputs scale_decisions.detail worker_commands.data worker_commands.answer agent_messages.sender
    """,
    "The keys name workers. Their entries keep unknown keys.": "rollouts.members scale_decisions.going",
    "Every key is a restriction, so an unknown one keeps the session from running.": "sessions.holds",
}


@pytest.fixture
def api(tmp_path):
    with tarfile.open(RELEASES / "0.9.0/sqlite.tar.gz") as archive:
        [member] = (each for each in archive if each.name.endswith("oah.db"))
        (tmp_path / "oah.db").write_bytes(archive.extractfile(member).read())
    url = f"sqlite:///{tmp_path}/oah.db"
    with closing(open_store(url)) as store:
        store.migrate()
    with closing(sqlite3.connect(tmp_path / "oah.db", isolation_level=None)) as sql:
        sql.execute("DELETE FROM dispatch_epochs")
        with closing(FakeServer().broker()) as broker, deploy(url, broker, tmp_path) as deployment:
            deployment.sql = sql
            yield deployment


def read_documents(api, name):
    table, column = name.split(".")
    rows = api.sql.execute(f"SELECT rowid, {column} FROM {table} WHERE {column} LIKE '{{%'")
    return {row: json.loads(text) for row, text in rows}


def plant(api, name, key=KEY, parts=()):
    table, column = name.split(".")
    for row, document in read_documents(api, name).items():
        for each in (document, *(document[part] for part in parts if isinstance(document.get(part), dict))):
            each[key] = 1
        api.sql.execute(f"UPDATE {table} SET {column} = ? WHERE rowid = ?", (json.dumps(document), row))


def count_planted(api):
    found = {name: read_documents(api, name) for name in RECORDS}
    return {(name, row): json.dumps(each).count(KEY) for name in found for row, each in found[name].items()}


def test_every_json_column_is_classified():
    columns = [f"{table}.{column.name}" for table, each in metadata.tables.items() for column in each.c]
    is_json = [isinstance(column.type, JSON) for each in metadata.tables.values() for column in each.c]
    classified = [*RECORDS, *" ".join(OTHERS.values()).split()]
    assert sorted(name for name, matches in zip(columns, is_json, strict=True) if matches) == sorted(classified)


def rewrite_everything(api, session, run):
    client, store = api.client(), api.store
    client.update_workspace("default", defaults={"labels": {"a": "b"}}, worktree={"repo": "/repository"})
    client.update_session(session, max_processes=7)
    client.requeue(run)
    started = api.start(session)
    api.settle(started, error="agent_failed")
    for schedule in client.schedules():
        stored = store.schedules.get_schedule(schedule["id"], None)
        store.schedules.update_schedule(stored.id, None, {"template": stored.template}, by="test")
    for change, _ in store.changes.list_changes(None):
        store.changes.put_change(change)
    for name, fields in store.repositories.list_repositories("default").items():
        store.repositories.put_repository("default", name, {k: v for k, v in fields.items() if k != "name"}, by="test")
    for watch in store.watches.list_watches(None):
        store.watches.put_watch(watch, by="test")
        for kind, number in api.sql.execute(
            "SELECT kind, number FROM watch_threads WHERE watch_id = ?", [watch.id]
        ).fetchall():
            thread = store.watch_threads.get_thread(watch, ItemRef(ItemKind(kind), number))
            assert store.watch_threads.save_thread(watch, thread)
    for each in store.sessions.list_sessions(None).items:
        if each.home is not None:
            store.conversations.replace_idle_home(each.id, each.home, replace(each.home, preferred=False))


def list_responses(api):
    ids = {
        "session_id": [each["id"] for each in api.client().sessions()],
        "run_id": [each["id"] for each in api.client().runs()][:20],
    }
    with api.http() as http:
        paths = [path for path, methods in http.get("/openapi.json").json()["paths"].items() if "get" in methods]
        for path in paths:
            if "{" not in path and not path.endswith(("events", "stream")):
                yield path, http.get(path).text
        for path in ("/v1/sessions/{session_id}", "/v1/runs/{run_id}", "/v1/runs/{run_id}/result"):
            name = path.split("{")[1].partition("}")[0]
            yield from ((path, http.get(path.format(**{name: each})).raise_for_status().text) for each in ids[name])


def test_unknown_key_survives_every_write_and_is_never_shown(api):
    client = api.client()
    client.update_workspace("default", defaults={"labels": {"a": "c"}}, worktree={"repo": "/other"})
    session = client.create_session("shell", max_processes=5)["id"]
    run = client.submit(session, "x", retry={"factor": 2})["id"]
    api.work(session)
    client.requeue(run)
    api.work(session)
    for name, parts in RECORDS.items():
        plant(api, name, parts=parts)
    planted = count_planted(api)
    rewrite_everything(api, session, run)
    assert {place: count for place, count in count_planted(api).items() if place in planted} == planted
    responses = list(list_responses(api))
    assert len(responses) > 50
    assert [path for path, text in responses if KEY in text] == []


def test_template_with_an_unknown_restriction_is_refused_and_kept(api):
    client = api.client()
    client.create_schedule("nightly-check", "@daily", run={"input": "tick"}, session={"agent": "shell"})
    plant(api, "schedules.template", parts=("run",))
    assert client.trigger_schedule("nightly-check")
    plant(api, "schedules.template", "max_files", parts=("run",))
    with pytest.raises(InvalidRequest, match="later release has stored the restriction max_files") as refused:
        client.trigger_schedule("nightly-check")
    assert refused.value.code == "restriction_unknown"
