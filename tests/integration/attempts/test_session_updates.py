"""A key's conversation takes new settings between runs, and can return to an earlier run."""

import json
import warnings
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest
from click.testing import CliRunner

from oah.bootstrap.maintenance.storage_limits import open_session_storage
from oah.cli.main import oah
from oah.client import ApiWarning, KeyedSession
from oah.core.policy.maintenance.retention import RetentionKind
from oah.errors import Conflict, InvalidRequest
from tests.support.agents.scripted_agent import failure, hold, reply
from tests.support.harnesses.attempts import AGENT
from tests.support.harnesses.retention import age
from tests.support.harnesses.store_driver import RawDatabase, StoreDriver

pytestmark = pytest.mark.expensive


def submit(site, **fields):
    site.session = KeyedSession("ticket-7", AGENT, **fields)
    return site.submit()


@pytest.mark.journey
def test_each_run_gets_the_settings_of_its_own_request(site):
    site.agent.will(hold, reply())
    old = {"update": True, "instructions": "Old.", "permissions": "all", "env": {"OLD": "1"}}
    submit(site, **old)
    held = site.agent.await_hold()
    submit(site, update=True, instructions="New.", permissions="read_only")
    submit(site, **old)
    last = submit(site, **old | {"env": {}})
    held.released = True
    assert site.result(last)["warnings"] == []
    seen = [
        (each.request.instructions, each.spec.options["permissions"], "OLD" in each.env) for each in site.agent.turns
    ]
    assert seen == [("Old.", "all", True), ("New.", "read_only", False), ("Old.", "all", True), ("Old.", "all", False)]


def write(name, result):
    def act(turn):
        Path(turn.spec.cwd, name).write_text("x")
        return result

    return act


@pytest.mark.journey
def test_rewind_returns_to_the_last_completed_run_again_and_again(site):
    def list_files(turn):
        return reply(" ".join(sorted(each.name for each in Path(turn.spec.cwd).iterdir())))

    rejected = write("rejected", failure("provider_error"))
    site.agent.will(write("one", reply()), write("two", reply()), rejected, rejected, list_files, list_files)
    first = site.result(submit(site))
    site.result(submit(site))
    for _ in range(2):
        failed = site.result(submit(site))
        assert f"oah session fork {failed['session_id']} --rewind" in failed["error"]["message"]
        site.client.fork_session(failed["session_id"], rewind=True)
    latest = site.result(submit(site))
    assert latest["output"] == "one two"
    site.client.fork_session(latest["session_id"], run_id=first["id"], rewind=True)
    assert site.result(submit(site))["output"] == "one"


def expire(site, *, keeps_anchors=True):
    """Run retention as if every finished run and replaced snapshot were old. Release 0.9.0 kept no run."""
    retention, age = site.store.retention, timedelta(0)
    retention.prune(RetentionKind.EVENTS, age, after=None, limit=1000)
    expired = retention.find_prunable_runs(age, after=None, limit=100).ids
    retention.prune_runs(expired if keeps_anchors else [each["id"] for each in site.client.runs()], age)
    with open_session_storage(site.resources.settings) as storage:
        replace(storage, history=age).prune()


def test_rewind_refuses_if_its_run_has_expired(site):
    site.agent.will(write("one", reply()), failure("provider_error"))
    site.result(submit(site))
    expire(site, keeps_anchors=False)
    session = site.result(submit(site))["session_id"]
    with pytest.raises(Conflict, match="retention") as refused:
        site.client.fork_session(session, rewind=True)
    assert refused.value.code == "snapshot_unavailable"
    assert [(each["id"], each["state"]) for each in site.client.sessions(key="ticket-7")] == [(session, "open")]


def reject(site):
    site.agent.will(write("rejected", failure("provider_error")))
    return site.result(submit(site))["session_id"]


def test_retention_keeps_the_last_good_state_across_rewinds(site):
    site.agent.will(*(write(name, reply()) for name in ("one", "two", "three")))
    first, _, third = (site.result(submit(site))["id"] for _ in range(3))
    reject(site)
    session = reject(site)
    expire(site)
    assert {each["id"] for each in site.client.runs()} == {first, third}
    assert len([key for key in site.resources.blobs.keys(f"homes/{session}/") if key.endswith(".snapshot")]) == 2
    site.client.fork_session(session, rewind=True)
    reject(site)
    session = reject(site)
    expire(site)
    assert third not in {each["id"] for each in site.client.runs()}
    site.client.fork_session(session, rewind=True)
    site.result(submit(site))
    assert site.agent.turns[-1].files == {"one", "two", "three"}


def test_key_has_one_history_and_keeps_its_uploads(site):
    first = site.result(submit(site))
    site.client.upload_file(first["session_id"], "photo", "pixels")
    site.client.fork_session(reject(site), rewind=True)
    site.client.fork_session(reject(site), rewind=True)
    site.result(submit(site))
    assert site.agent.turns[-1].files == {"photo"}
    assert [each["dropped"] for each in site.client.runs(key="ticket-7")] == [False, True, True, False]
    site.client.fork_session(site.client.sessions(key="ticket-7")[0], run_id=first["id"], rewind=True)
    assert [each["dropped"] for each in site.client.runs(key="ticket-7")] == [True, True, True, False]
    assert site.client.runs(key="ticket-8") == []


def test_large_attachment_is_uploaded_and_small_ones_are_inline(site, tmp_path):
    (photo := tmp_path / "photo.jpg").write_bytes(b"x" * 3_000_000)
    site.session = KeyedSession("ticket-7", AGENT, update=True)
    assert site.run(attachments=[photo, b"%PDF small", {"name": "a.txt", "data": "YQ=="}])["code"] is None
    [turn] = site.agent.turns
    large, small, given = turn.request.options["attachments"]
    assert Path(turn.spec.cwd, large["name"]).read_bytes() == photo.read_bytes()
    assert (small["name"], "data" in small, given["name"]) == ("attachment-2.pdf", True, "a.txt")


def test_rewind_drops_a_large_attachment_with_its_message(site):
    def send(content):
        site.session = KeyedSession("ticket-7", AGENT)
        return site.run(attachments=[content * 1_000_000])

    send(b"k")
    site.agent.will(failure("provider_error"))
    site.client.fork_session(send(b"d")["session_id"], rewind=True)
    site.result(submit(site))
    attached = Path(site.agent.turns[-1].spec.cwd).glob(".oah-attachments/*/*")
    assert [each.read_bytes()[:1] for each in attached] == [b"k"]


def test_workspace_lets_idle_sessions_with_files_expire(site):
    site.agent.will(write("reply.txt", reply(tree_empty=True)))
    session = site.result(submit(site))["session_id"]
    site.worker.await_empty()
    driver = StoreDriver(site.store, site.database_url)
    age(driver, timedelta(days=40), "sessions.created_at", "runs.ended_at")
    states, actions = [], []
    env = {"OAH_DATABASE_URL": site.database_url, "OAH_DATA_DIR": str(site.root / "api")}
    env["OAH_BLOBS_DIR"] = str(site.root / "blobs")
    for days in (None, 60, 30):
        site.client.update_workspace("default", idle_session_days=days)
        listed = CliRunner().invoke(oah, ["db", "close-idle", "--days", "1", "--dry-run", "--json"], env=env)
        actions += [each["action"] for each in json.loads(listed.stdout)["items"]]
        with open_session_storage(site.resources.settings) as storage:
            replace(storage, idle_limit=timedelta(days=1)).prune()
        states.append(site.client.session(session)["state"])
    assert (states, actions) == (["open", "open", "closed"], ["kept", "kept", "would_close"])


def test_rewind_of_a_conversation_that_never_completed_a_run_starts_over(site):
    site.agent.will(failure("provider_error"))
    session = site.result(submit(site))["session_id"]
    assert site.client.fork_session(session, rewind=True)["key"] == "ticket-7"


@pytest.mark.parametrize(
    ("later", "named"), [({"permissions": "read_only"}, None), ({"permissions": "all"}, None), ({}, None), ({}, AGENT)]
)
def test_another_default_agent_does_not_raise_the_level(site, later, named):
    site.client.update_workspace("default", defaults={"agent": AGENT, "permissions": "read_only"})
    site.session = KeyedSession("ticket-7", named, update=True)
    site.result(site.submit())
    site.client.update_workspace("default", defaults={"agent": "codex-direct", **later})
    site.result(site.submit())
    site.session = KeyedSession("ticket-7", named, update=True, permissions="all")
    site.result(site.submit())
    assert [each.spec.options.get("permissions") for each in site.agent.turns] == ["read_only", "read_only", "all"]


@pytest.mark.parametrize(
    ("first", "second", "is_from_earlier_release", "gained"),
    [
        ({"permissions": "read_only"}, {"permissions": "all"}, True, ["permissions"]),
        ({"permissions": "all"}, {"permissions": "read_only"}, True, []),
        ({"env": {"TOKEN": "a"}}, {"env": {"TOKEN": "b"}}, True, ["env"]),
        ({"env": {"TOKEN": "a"}}, {"env": {}}, True, []),
        ({"permissions": "read_only"}, {"permissions": "all"}, False, []),
    ],
)
def test_requeue_warns_if_an_earlier_release_has_not_kept_the_rights(
    site, first, second, is_from_earlier_release, gained
):
    """Release 0.9.0 applied a request as an explicit update applies today."""
    run = site.result(submit(site, update=True, **first))
    site.client.update_session(run["session_id"], **second)
    if is_from_earlier_release:
        RawDatabase(site.database_url).query("UPDATE audit SET tracks_runs = NULL")
    with warnings.catch_warnings(record=True, action="always", category=ApiWarning) as caught:
        site.client.requeue(run["id"])
    for texts in ([str(each.message) for each in caught], site.result(run["id"])["warnings"]):
        assert [each.partition("did not keep its ")[2].partition(";")[0] for each in texts] == gained


def test_photo_needs_no_text_and_bytes_can_have_a_name(site, tmp_path):
    (path := tmp_path / "notes.txt").write_text("notes")
    site.session = KeyedSession("ticket-7", AGENT)
    files = [
        {"name": "report.xlsx", "data": b"cells"},
        {"name": "big.bin", "data": b"x" * 800_000},
        {"name": "a", "data": path},
    ]
    run = site.client.run(site.result(site.submit("", attachments=files))["id"])
    assert "no text" in site.agent.turns[0].request.input
    assert [each["name"].rpartition("/")[2] for each in run["attachments"]] == ["report.xlsx", "big.bin", "a"]
    with pytest.raises(InvalidRequest, match="invalid attachment name"):
        site.submit("", attachments=[{"name": "../x", "data": b"x"}])
    items = [{"session_id": run["session_id"], "input": "x", "attachments": [path, b"y" * 400_000]}] * 3
    sent = [site.client.run(each["id"])["attachments"] for each in site.client.submit_many(items)]
    assert [(first["name"], "/" in second["name"]) for first, second in sent] == [
        ("notes.txt", is_uploaded) for is_uploaded in (False, True, True)
    ]


@pytest.mark.parametrize("is_keyed", [True, False])
def test_repeated_submit_with_a_large_file_opens_no_session(site, is_keyed):
    site.session = KeyedSession("ticket-7", AGENT) if is_keyed else site.client.create_session(AGENT)["id"]
    options = {"attachments": [b"x" * 800_000], "idempotency_key": "message-1"}
    run = site.result(site.submit(**options))
    site.client.close_session(run["session_id"])
    assert site.submit(**options) == run["id"]
    assert [each["state"] for each in site.client.sessions()] == ["closed"]
