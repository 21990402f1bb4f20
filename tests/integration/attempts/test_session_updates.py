"""A key's conversation takes new settings between runs, and can return to an earlier run."""

from datetime import timedelta
from pathlib import Path

import pytest

from oah.client import ApiWarning, KeyedSession
from oah.core.policy.maintenance.retention import RetentionKind
from oah.errors import Conflict
from tests.support.agents.scripted_agent import failure, hold, reply
from tests.support.harnesses.attempts import AGENT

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


def test_run_warns_if_it_has_more_rights_than_requested(site):
    assert site.result(submit(site, permissions="all"))["warnings"] == []
    with pytest.warns(ApiWarning, match="submit with `update`"):
        run = submit(site, permissions="read_only")
    [warning] = site.result(run)["warnings"]
    assert "more rights than its request asked for" in warning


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


def expire_runs(site):
    """Run retention as if every finished run were older than its period."""
    retention, age = site.store.retention, timedelta(0)
    retention.prune(RetentionKind.EVENTS, age, after=None, limit=100)
    assert retention.prune_runs(retention.find_prunable_runs(age, after=None, limit=100).ids, age)


def test_rewind_refuses_if_its_run_has_expired(site):
    site.agent.will(write("one", reply()), failure("provider_error"))
    site.result(submit(site))
    expire_runs(site)
    session = site.result(submit(site))["session_id"]
    with pytest.raises(Conflict, match="retention") as refused:
        site.client.fork_session(session, rewind=True)
    assert refused.value.code == "snapshot_unavailable"
    assert [(each["id"], each["state"]) for each in site.client.sessions(key="ticket-7")] == [(session, "open")]


def test_rewind_of_a_conversation_that_never_completed_a_run_starts_over(site):
    site.agent.will(failure("provider_error"))
    session = site.result(submit(site))["session_id"]
    assert site.client.fork_session(session, rewind=True)["key"] == "ticket-7"
