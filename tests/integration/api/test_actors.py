"""Sessions, runs, usage and the audit log name the actor that is responsible."""

from click.testing import CliRunner

from oah.cli.main import oah
from oah.client import Client
from oah.core.model.providers.usage import Usage
from oah.ports.store.runs.questions import NewQuestion
from oah.ports.store.runs.steps import RunCaller
from oah.ports.store.types import NewRun, SubmitLimits
from oah.services.access.run_keys import run_key


def actor_of(api, name):
    return api.client(name).identity()["actor"]


def spend(api, session, **amounts):
    started = api.start(session["id"])
    api.store.usage.record_usage(api.fence(started), Usage(**amounts))
    return started


def test_sessions_and_runs_name_their_own_actor(apis):
    runner, operator = apis.client("runner"), apis.client("operator")
    first, second = actor_of(apis, "runner"), actor_of(apis, "operator")
    session = runner.create_session("shell")
    runner.submit(session, "one")
    operator.submit(session, "two")
    operator.send_to_session(session, "three", mode="run")
    fork = operator.fork_session(session)

    assert (session["actor"], fork["actor"]) == (first, second)
    assert {run["input"]: run["actor"] for run in runner.runs()} == {"one": first, "two": second, "three": second}
    assert [run["input"] for run in runner.runs(actor="me")] == ["one"]
    assert [each["id"] for each in runner.sessions(actor=second)] == [fork["id"]]
    assert apis.client("foreigner").runs(actor=first) == []


def test_triggered_schedule_names_the_caller(apis):
    schedule = apis.client().create_schedule("nightly", "@daily", run={"input": "x"}, session={"agent": "shell"})
    client = apis.client("operator")
    client.trigger_schedule(schedule)
    assert [each["actor"] for each in (*client.runs(), *client.sessions())] == [actor_of(apis, "operator")] * 2


def test_changes_of_access_and_state_are_audited_once(apis):
    client = apis.client("runner")
    session = client.create_session("shell", permissions="read_only", allowed_hosts=["a.example.test"])
    for change in (
        lambda: client.update_session(session, title="not audited"),
        lambda: client.update_session(session, permissions="all", allowed_hosts=None),
        lambda: client.pause_session(session),
        lambda: client.resume_session(session),
        lambda: client.close_session(session),
        lambda: client.reopen_session(session),
        lambda: client.close_session(session, cancel=True),
    ):
        change()
        change()

    records = apis.client("operator").audit(subject=session["id"], actor=actor_of(apis, "runner"))[::-1]
    actions = [each["action"].removeprefix("session.") for each in records]
    assert actions == ["changed", "paused", "resumed", "closed", "reopened", "closed"]
    assert records[0]["data"] == {
        "permissions": {"from": "read_only", "to": "all"},
        "allowed_hosts": {"from": ["a.example.test"], "to": None},
    }


def test_answer_is_audited_without_its_free_text(apis):
    client = apis.client("runner")
    run = client.submit(client.create_session("shell"), "x")
    fence = apis.fence(apis.start(run["session_id"]))
    question = {"kind": "text", "name": "password", "text": "Password?", "choices": [], "free_text": True}
    asked = NewQuestion(fence=fence, key="1", reason="question", question=question, timeout=None)
    [recorded] = apis.store.questions.record_questions([asked])
    apis.store.questions.answer_question(RunCaller(run["id"], by="key:1"), recorded.number, "dummy-password")
    [record] = apis.client("operator").audit(action="run.answered")
    assert (record["actor"], record["subject"], record["data"]) == ("key:1", run["id"], {"question": recorded.number})


def test_usage_follows_the_run_and_includes_its_children(apis):
    runner, operator = apis.client("runner"), apis.client("operator")
    first, second = actor_of(apis, "runner"), actor_of(apis, "operator")
    session = runner.create_session("shell")
    apis.store.submissions.submit([NewRun("run_old", "default", session["id"], "older")], limits=SubmitLimits())
    apis.settle(spend(apis, session, input_tokens=7))
    operator.submit(session, "x")
    apis.settle(spend(apis, session, input_tokens=100, cost_usd=1.0))
    runner.submit(session, "y")
    parent = spend(apis, session, input_tokens=20, cost_usd=0.5)
    with Client(apis.url, run_key(apis.fence(parent))) as agent:
        child = agent.create_session("shell")
        assert child["actor"] == agent.run(agent.submit(child, "z"))["actor"] == f"run:{parent.run.id}"
    spend(apis, child, input_tokens=3)

    assert runner.run("run_old")["actor"] is None
    actors = runner.usage()["actors"]
    assert {name: each["input_tokens"] for name, each in actors.items()} == {first: 23, second: 100, "unknown": 7}
    own = runner.usage(actor="me")
    assert (list(own["actors"]), list(own["agents"])) == ([first], ["shell"])
    assert (own["usage"]["cost_usd"], own["usage"]["unpriced_tokens"]) == (0.5, 3)
    env = {"OAH_API_KEY": apis.secrets["runner"]}
    table = CliRunner().invoke(oah, ["--url", apis.url, "usage", "--by", "actor", "--actor", second], env=env).output
    assert [line.split()[1:3] for line in table.splitlines()] == [
        ["ACTOR", "INPUT"],
        [second, "100"],
        ["(total)", "100"],
    ]
    env = {"OAH_API_KEY": apis.secrets["admin"]}
    table = CliRunner().invoke(oah, ["--url", apis.url, "usage", "--by", "actor", "--actor", first], env=env).output
    assert [line.split()[-1] for line in table.splitlines() if first in line] == ["runner"]
