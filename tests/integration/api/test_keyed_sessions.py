"""A caller's key names one open session in its workspace."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from uuid import uuid4

import pytest
from click.testing import CliRunner
from sqlalchemy import delete, null

from oah.adapters.sql.schema.runs import idempotency_keys, session_keys, sessions
from oah.cli.main import oah
from oah.client import ApiWarning, Client, KeyedSession
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.fields import SESSION_FIELDS, Update
from oah.core.options import APPROVALS_WITHDRAWN
from oah.errors import Conflict, Forbidden, InvalidRequest, NotFound
from oah.services.access.run_keys import run_key
from oah.services.runs import submit
from tests.support.harnesses.bus import open_engine

pytestmark = pytest.mark.filterwarnings("error::oah.client.ApiWarning")


@pytest.fixture
def client(shared_api):
    with shared_api.client("runner") as opened:
        yield opened


@pytest.fixture
def ticket():
    return KeyedSession(f"tickets/é {uuid4()}", "shell")


def execute_sql(api, statement):
    with open_engine(api.store_url) as engine, engine.begin() as connection:
        if engine.dialect.name == "sqlite":
            connection.exec_driver_sql("PRAGMA foreign_keys=ON")
        connection.execute(statement)


def test_concurrent_requests_share_one_session_until_it_closes(client, ticket):
    seen = set()
    for _ in range(2):
        with ThreadPoolExecutor(8) as pool:
            runs = list(pool.map(lambda text: client.submit(ticket, text), "abcdefgh"))
        [session] = client.sessions(key=ticket.key)
        assert {run["session_id"] for run in runs} == {session["id"]}
        assert (session["key"], session["queued_count"]) == (ticket.key, 8)
        seen.add(session["id"])
        client.close_session(session)
    assert len(seen) == 2


def test_key_outlives_idempotency_keys_and_belongs_to_one_workspace(shared_api, client, ticket):
    first = client.create_session("shell", key=ticket.key, title="Open", idempotency_key=uuid4())
    execute_sql(shared_api, delete(idempotency_keys))
    assert client.create_session(key=ticket.key, title="Renamed") == first
    foreign = shared_api.client("foreigner")
    assert foreign.sessions(key=ticket.key) == []
    assert foreign.submit(ticket, "x")["session_id"] != first["id"]
    assert [each["workspace_id"] for each in shared_api.client().sessions(key=ticket.key)] == ["default"]
    assert len(shared_api.client().sessions(key=ticket.key, workspace="foreign")) == 1
    assert client.fork_session(first)["key"] is None


def test_status_says_whether_the_session_is_new(shared_api, ticket):
    with shared_api.http() as http:
        assert [http.post("/v1/sessions", json=ticket.fields).status_code for _ in range(2)] == [201, 200]


def test_idempotency_key_returns_the_first_result_after_the_session_has_closed(client, ticket):
    once = uuid4()
    run = client.submit(ticket, "x", idempotency_key=once)
    session = client.create_session("shell", key=ticket.key, idempotency_key=once)
    client.close_session(session, cancel=True)
    again = client.submit(ticket, "x", idempotency_key=once)
    assert (again["id"], again["replayed"]) == (run["id"], True)
    assert client.create_session("shell", key=ticket.key, idempotency_key=once)["id"] == session["id"]
    for target, text in ((ticket, "y"), (KeyedSession("other", "shell"), "x")):
        with pytest.raises(Conflict) as caught:
            client.submit(target, text, idempotency_key=once)
        assert caught.value.code == "idempotency_conflict"
        assert client.sessions(key=target.key, state="open") == []


def test_run_goes_to_a_new_session_if_the_old_one_closes_during_the_request(shared_api, client, ticket, monkeypatch):
    old = client.create_session("shell", key=ticket.key)
    fingerprint = submit.fingerprint

    def close_before_the_commit(*arguments):
        shared_api.store.sessions.close_session(old["id"], DEFAULT_WORKSPACE)
        return fingerprint(*arguments)

    monkeypatch.setattr(submit, "fingerprint", close_before_the_commit)
    assert client.submit(ticket, "x")["session_id"] != old["id"]


def test_reopened_session_takes_its_key_back_only_if_that_is_free(client, ticket):
    first = client.close_session(client.create_session("shell", key=ticket.key))
    second = client.create_session("shell", key=ticket.key)
    with pytest.raises(Conflict, match=second["id"]) as caught:
        client.reopen_session(first)
    assert caught.value.code == "session_key_taken"
    client.close_session(second)
    client.reopen_session(first)
    assert client.submit(ticket, "x")["session_id"] == first["id"]


def test_deleting_a_session_frees_its_key(shared_api, client, ticket):
    first = client.create_session("shell", key=ticket.key)
    execute_sql(shared_api, delete(sessions).filter_by(id=first["id"]))
    assert client.submit(ticket, "x")["session_id"] != first["id"]


def test_settings_that_the_open_session_lacks_give_a_warning(client, ticket):
    options = {"env": {"A": "1"}, "repository": "https://git.example.test/shop.git", "allowed_hosts": ["a.test"]}
    for _ in range(2):
        client.submit(KeyedSession(ticket.key, "shell", **options), "x")
    with pytest.warns(ApiWarning, match="keeps its own agent, env, permissions, repository;"):
        client.submit(KeyedSession(ticket.key, "exec", env={"A": "2"}, permissions="all", repository="blog"), "x")


def test_invalid_run_creates_no_session(client, ticket):
    with pytest.raises(InvalidRequest):
        client.submit(ticket, " ")
    assert client.sessions(key=ticket.key) == []


@pytest.mark.parametrize("key", ["", "a\0", "a\nb", "\ud800", "x" * 256, 7, None])
def test_invalid_key_is_refused(client, key):
    with pytest.raises(InvalidRequest, match="key"):
        client.submit(KeyedSession(key, "shell"), "x")


def test_run_key_cannot_reach_a_keyed_session(shared_api, client, ticket):
    started = shared_api.start(client.submit(ticket, "x")["session_id"])
    with Client(shared_api.url, run_key(shared_api.fence(started))) as inside:
        with pytest.raises(Forbidden):
            inside.create_session(key=ticket.key)
        with pytest.raises(Forbidden):
            inside.submit(ticket, "x")
        with pytest.raises(Forbidden):
            inside.update_session(started.session.id, env={"KEY": {"secret": "other"}})
        with pytest.raises(Forbidden):
            inside.fork_session(started.session.id, rewind=True)


def test_commands_find_or_create_the_session(shared_api, client, ticket):
    def invoke(*words):
        env = {"OAH_API_KEY": shared_api.secrets["runner"], "OAH_API_URL": shared_api.url}
        return CliRunner().invoke(oah, words, env=env, catch_exceptions=False)

    run = client.run(invoke("run", "submit", "--by-key", ticket.key, "x", "--agent", "shell").stdout.strip())
    assert invoke("session", "create", "--session-key", ticket.key).stdout.strip() == run["session_id"]
    assert run["session_id"] in invoke("session", "list", "--session-key", ticket.key).stdout
    assert "--agent cannot be combined" in invoke("run", "submit", run["session_id"], "x", "--agent", "exec").stderr
    assert f"{ticket.key}: x" in invoke("session", "list", "--search", ticket.key[-20:].upper()).stdout
    assert [each["id"] for each in client.runs(q=ticket.key)] == [run["id"]]
    for words in ((), ("--agent", "shell"), ("--update", "--max-processes", "9")):
        later = invoke("run", "submit", "--by-key", ticket.key, "x", *words).stdout.strip()
        assert client.run(later)["session_id"] == run["session_id"]
    assert "--update cannot be combined" in invoke("run", "submit", run["session_id"], "x", "--update").stderr


def test_update_changes_an_idle_session_at_once_and_a_repeat_does_not_undo_a_later_one(shared_api, client, ticket):
    def submit_with(limit, once):
        run = client.submit(
            KeyedSession(ticket.key, "shell", update=True, max_processes=limit), "x", idempotency_key=once
        )
        if not run["replayed"]:
            shared_api.work(run["session_id"])
        return client.session(run["session_id"]).get("max_processes")

    once = uuid4()
    assert [submit_with(5, None), submit_with(6, once), submit_with(None, None), submit_with(6, once)] == [
        5,
        6,
        None,
        None,
    ]


def test_update_of_a_busy_session_waits_for_its_run(shared_api, client, ticket):
    first = client.submit(ticket, "x")
    updated = KeyedSession(ticket.key, update=True, env={"TOKEN": "hunter2"})
    client.submit(updated, "y")
    active = shared_api.start(first["session_id"])
    with pytest.warns(ApiWarning, match="has other settings, so the text waits"):
        steered = client.steer(updated, "z")
    assert (steered["delivery"], client.session(first["session_id"])["env"]) == ("queued", {})
    assert "hunter2" not in str(client.runs(session=first["session_id"]))
    shared_api.settle(active)
    fence = shared_api.fence(shared_api.start(first["session_id"]))
    assert shared_api.store.sessions.apply_pending_settings(shared_api.fence(active)) is None
    assert shared_api.store.sessions.apply_pending_settings(fence).env == {"TOKEN": "hunter2"}
    assert shared_api.store.runs.get_run(fence.run_id, None).options == {}
    [entry] = shared_api.client().audit(subject=first["session_id"], action="session.changed")
    assert entry["data"]["env"] == {"from": [], "to": ["TOKEN"]}


@pytest.mark.parametrize("change", [{"max_processes": 5}, {"env": {"STAGE": "test"}}])
def test_change_that_a_queued_update_would_undo_is_refused(client, ticket, change):
    run = client.submit(KeyedSession(ticket.key, "shell", update=True, max_processes=50), "x", delay=600)
    with pytest.raises(Conflict, match=f"queued run {run['id']} .* would change {next(iter(change))} again"):
        client.update_session(run["session_id"], **change)
    assert client.update_session(run["session_id"], max_processes=50, title="Late order")["title"] == "Late order"
    client.cancel(run["id"])
    client.update_session(run["session_id"], **change)


def test_key_in_place_of_an_id_gets_a_hint(client):
    with pytest.raises(NotFound) as raised:
        client.session("ticket-2")
    assert "--session-key" in raised.value.hint


@pytest.mark.parametrize("fields", [{"agent": "exec"}, {"pool": "far"}, {"cwd": "/srv"}])
def test_update_refuses_a_fixed_field(client, ticket, fields):
    client.submit(ticket, "x")
    with pytest.raises(Conflict, match=next(iter(fields))) as caught:
        client.submit(KeyedSession(ticket.key, update=True, **fields), "x")
    assert caught.value.code == "session_field_fixed"


@pytest.mark.parametrize(
    "name", [name for name, rule in SESSION_FIELDS.items() if rule.update is Update.FIXED] + ["key"]
)
def test_patch_says_that_a_fixed_field_cannot_change(shared_api, client, name):
    with shared_api.http() as http:
        response = http.patch(f"/v1/sessions/{client.create_session('shell')['id']}", json={name: "x", "title": "y"})
    assert (response.status_code, response.json()["code"]) == (422, "invalid_request")
    [error] = response.json()["errors"]
    assert (error["field"], "cannot change" in error["message"]) == (f"body.{name}", True)


def test_rewind_moves_the_key_once_and_only_from_an_idle_session(shared_api, client, ticket):
    old = client.submit(ticket, "x")["session_id"]
    active = shared_api.start(old)
    with pytest.raises(Conflict, match="is active"):
        client.fork_session(old, rewind=True)
    shared_api.settle(active)
    once = uuid4()
    new = client.fork_session(old, rewind=True, idempotency_key=once)
    assert client.fork_session(old, rewind=True, idempotency_key=once)["id"] == new["id"]
    assert (new["key"], client.session(old)["state"], len(client.runs(session=old))) == (ticket.key, "closed", 1)
    with pytest.raises(Conflict, match=new["id"]):
        client.fork_session(old, rewind=True)
    assert client.submit(ticket, "y")["session_id"] == new["id"]


def test_rewind_needs_a_key_and_a_run_under_that_key(shared_api, client, ticket):
    foreign = client.submit(client.create_session("shell"), "x")
    shared_api.work(foreign["session_id"])
    with pytest.raises(InvalidRequest, match="no key"):
        client.fork_session(foreign["session_id"], rewind=True)
    with pytest.raises(NotFound, match="does not belong"):
        client.fork_session(client.create_session("shell", key=ticket.key), run_id=foreign, rewind=True)


@pytest.mark.parametrize("character", ["\x7f", "\x85"])
def test_only_a_new_key_is_refused_for_a_control_character_that_was_once_allowed(shared_api, client, ticket, character):
    key = ticket.key + character
    with pytest.raises(InvalidRequest, match="control character"):
        client.create_session("shell", key=key)
    template = shared_api.store.sessions.get_session(client.create_session("shell")["id"], None)
    stored = replace(template, id=f"{template.id}x")
    shared_api.store.sessions.open_keyed_session(stored.workspace_id, key, stored, None)
    assert [each["id"] for each in client.sessions(key=key)] == [stored.id]
    assert client.submit(KeyedSession(key, "shell", update=True), "x")["session_id"] == stored.id
    shared_api.work(stored.id)
    assert client.fork_session(stored.id, rewind=True)["key"] == key


def test_update_command_sets_and_unsets_fields(shared_api, client):
    def update(*words):
        env = {"OAH_API_KEY": shared_api.secrets["runner"], "OAH_API_URL": shared_api.url}
        return CliRunner().invoke(oah, ["session", "update", session, *words], env=env, catch_exceptions=False)

    session = client.create_session("shell", max_processes=5)["id"]
    assert update("--title", "New", "--unset", "max_processes", "--withdraw-approvals").exit_code == 0
    assert (client.session(session)["title"], client.session(session).get("max_processes")) == ("New", None)
    assert APPROVALS_WITHDRAWN in shared_api.store.sessions.get_session(session, None).options
    assert APPROVALS_WITHDRAWN not in client.session(session)
    assert [update().exit_code, update("--max-processes", "5", "--unset", "max_processes").exit_code] == [2, 2]


def test_update_sets_the_title_and_the_labels_that_it_names(client, ticket):
    client.submit(KeyedSession(ticket.key, "shell", title="Old", labels={"a": "1", "b": "1"}), "x")
    for fields in ({"title": "New", "labels": {"b": "2", "customer": "7"}}, {}):
        session = client.session(
            client.submit(KeyedSession(ticket.key, "shell", update=True, **fields), "x")["session_id"]
        )
        assert (session["title"], session["labels"]) == ("New", {"a": "1", "b": "2", "customer": "7"})


@pytest.mark.parametrize("is_from_earlier_release", [False, True])
def test_repeated_title_and_labels_keep_a_persons_edits(shared_api, client, ticket, is_from_earlier_release):
    def send(title="New ticket", **labels):
        run = client.submit(KeyedSession(ticket.key, "shell", update=True, title=title, labels=labels), "x")
        session = client.session(run["session_id"])
        return session["id"], (session["title"], session["labels"])

    first, _ = send(state="new", team="none")
    client.update_session(first, title="Refund", labels={"state": "triaged", "team": "billing"})
    if is_from_earlier_release:
        execute_sql(shared_api, session_keys.update().filter_by(key=ticket.key).values(description=null()))
    assert send(state="new", team="none", lang="de")[1] == (
        "Refund",
        {"state": "triaged", "team": "billing", "lang": "de"},
    )
    client.fork_session(first, rewind=True)
    assert send(state="paid", team="none")[1] == ("Refund", {"state": "paid", "team": "billing", "lang": "de"})
    assert send("Paid", state="paid")[1][0] == "Paid"


def test_commands_take_a_key_unless_it_is_also_an_id(shared_api, client, ticket):
    def invoke(*words):
        env = {"OAH_API_KEY": shared_api.secrets["runner"], "OAH_API_URL": shared_api.url}
        return CliRunner().invoke(oah, words, env=env, catch_exceptions=False).stdout

    key = f"Re: {ticket.key}/a b"
    run = client.submit(KeyedSession(key, "shell"), "x")
    shared_api.work(run["session_id"])
    fork = invoke("session", "fork", key, "--rewind").strip()
    assert fork in invoke("session", "show", key)
    assert run["id"] in invoke("run", "list", "--session", key, "--json")
    other = client.create_session("shell", key=fork[-12:])["id"]
    invoke("session", "close", fork[-12:])
    assert [client.session(each)["state"] for each in (fork, other)] == ["closed", "open"]


def test_cancel_by_key_selects_only_that_conversation(shared_api, client, ticket):
    own, other = client.submit(ticket, "x"), client.submit(client.create_session("shell"), "x")
    for key in (f"{ticket.key}-unknown", ticket.key):
        with shared_api.http() as http:
            http.post("/v1/runs/cancel", json={"filter": {"key": key}}).raise_for_status()
    assert [client.run(each)["status"] for each in (own, other)] == ["cancelled", "queued"]


def test_rewind_moves_a_delayed_run_and_a_schedule(client, ticket):
    run = client.submit(KeyedSession(ticket.key, "shell", max_processes=5), "x", delay=600)
    client.update_session(old := run["session_id"], title="Late order")
    schedule = client.create_schedule(f"s{uuid4().hex}", "@yearly", run={"input": "x"}, session_id=old)
    new = client.fork_session(old, rewind=True)["id"]
    assert (client.run(run)["session_id"], client.schedule(schedule)["session_id"]) == (new, new)
    assert [client.session(each)["queued_count"] for each in (old, new)] == [0, 1]
    client.update_schedule(schedule, session={"key": ticket.key, "max_processes": 7})
    assert client.run(client.trigger_schedule(schedule)["run_id"])["session_id"] == new
    assert client.session(new)["max_processes"] == 5
    client.close_session(new, cancel=True)
    client.delete_schedule(schedule)
