"""`oah exec --continue` follows the latest prompt, and no run that OAH or an agent has started."""

import os

import pytest

from oah.cli.commands.start.continuation import Conversations
from oah.core.model.access.actor import of_schedule
from oah.errors import NotFound
from oah.ports.store.types import NewRun, SubmitLimits
from tests.support.harnesses.store_driver import RawDatabase


def trigger(api, session):
    client = api.client()
    client.trigger_schedule(client.create_schedule("nightly", "@daily", run={"input": "x"}, session_id=session["id"]))


def trigger_and_delete(api, session):
    trigger(api, session)
    api.client().delete_schedule("nightly")


def fire(api, session):
    runs = [NewRun(f"run_{n}", "default", session["id"], "x", by=of_schedule("deleted")) for n in range(60)]
    api.store.submissions.submit(runs, limits=SubmitLimits())


def wake(api, session):
    run = api.client().submit(session, "x")
    RawDatabase(api.store_url).query("UPDATE runs SET kind = 'wake' WHERE id = ?", run["id"])


def submit_child(api, session):
    lead = api.client().create_session("shell")
    api.client().submit(lead, "x")
    parent = api.start(lead["id"]).run.id
    child = NewRun("run_child", "default", session["id"], "x", parent_run_id=parent)
    api.store.submissions.submit([child], limits=SubmitLimits())


@pytest.mark.parametrize("start_run", [trigger, trigger_and_delete, fire, wake, submit_child])
@pytest.mark.parametrize("place", ["here", "elsewhere"])
def test_only_a_prompt_makes_a_session_the_latest(apis, tmp_path, monkeypatch, place, start_run):
    monkeypatch.chdir(tmp_path)
    client = apis.client()
    conversations = Conversations(client, apis.url, local=True)
    earlier = client.create_session("shell", cwd=os.getcwd() if place == "here" else None)
    conversations.remember(earlier)
    client.submit(earlier, "first")
    later = client.create_session("python", cwd=os.getcwd())
    client.submit(later, "second")

    start_run(apis, earlier)

    assert conversations.find_last(agent=None, workspace=None)["id"] == later["id"]
    assert conversations.find_last(agent="shell", workspace=None)["id"] == earlier["id"]
    assert conversations.list_recent_agents(is_project=False) == ["python", "shell"]


@pytest.mark.parametrize("target", [{}, {"key": "nightly"}], ids=["own session", "keyed session"])
def test_triggered_schedule_leaves_no_conversation(apis, tmp_path, monkeypatch, target):
    monkeypatch.chdir(tmp_path)
    client, session = apis.client(), {"agent": "shell", "cwd": os.getcwd(), **target}
    client.trigger_schedule(client.create_schedule("nightly", "@daily", run={"input": "x"}, session=session))
    client.delete_schedule("nightly")
    with pytest.raises(NotFound, match="no conversation"):
        Conversations(client, apis.url, local=True).find_last(agent=None, workspace=None)
