"""Sessions, runs, usage and the audit log name the actor that is responsible."""

import asyncio
from uuid import UUID

import pytest
from click.testing import CliRunner

from oah.cli.main import oah
from oah.client import ApiWarning, AsyncClient, Client
from oah.core.model.providers.usage import Usage
from oah.core.options import SUBMIT_WARNING
from oah.errors import Forbidden, InvalidRequest, LimitReached
from oah.ports.store.runs.questions import NewQuestion
from oah.ports.store.runs.steps import RunCaller
from oah.ports.store.types import NewRun, SubmitLimits
from oah.services.access.run_keys import run_key
from tests.support.harnesses.store_driver import RawDatabase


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


def test_every_actor_filter_accepts_an_abbreviated_key(apis):
    runner, operator = apis.client("runner"), apis.client("operator")
    session = runner.create_session("shell")
    runner.submit(session, "one")
    apis.settle(spend(apis, session, input_tokens=1))
    runner.pause_session(session)
    runner.submit(session, "two")
    short = f"key:{actor_of(apis, 'runner')[-8:]}"
    found = {
        "sessions": len(operator.sessions(actor=short)),
        "runs": len(operator.runs(actor=short, status="queued")),
        "usage": len(operator.usage(actor=short)["actors"]),
        "audit": len(operator.audit(actor=short, action="session.paused")),
        "bulk": len(operator.cancel_many(filter={"actor": short})),
    }
    assert found == dict.fromkeys(found, 1)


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


def test_key_can_name_the_person_for_whom_it_acts(apis):
    runner, key = apis.client("runner"), actor_of(apis, "runner")
    ann, actor = runner.acting_for("Ann@example.test"), f"{key}:ann@example.test"
    session = ann.create_session("shell")
    run = ann.submit(session, "one")
    runner.submit(runner.create_session("shell"), "two")
    apis.settle(spend(apis, session, input_tokens=5))
    ann.close_session(session)
    assert (session["actor"], [each["id"] for each in ann.runs(actor="me")]) == (actor, [run["id"]])
    assert list(runner.usage("default")["actors"]) == [actor]
    assert [each["action"] for each in apis.client().audit(actor=actor)] == ["session.closed"]
    env = {"OAH_API_KEY": apis.secrets["admin"], "OAH_API_URL": apis.url}
    [row] = (
        each
        for each in CliRunner().invoke(oah, ["usage", "--by", "actor"], env=env).stdout.splitlines()
        if actor in each
    )
    assert row.split()[-1] == "runner"
    with pytest.raises(Forbidden):
        ann.keys()


def test_answer_names_the_person_for_whom_the_key_acts(api):
    runner = api.client("runner")
    run = runner.submit(session := runner.create_session("shell"), "one")
    question = {"name": "ask", "kind": "question", "text": "Which?", "choices": [], "free": True}
    api.store.questions.record_questions(
        [NewQuestion(api.fence(api.start(session["id"])), "key", "question", question)]
    )
    runner.acting_for("bo").send_input(run, "This one.")
    answer = api.store.questions.get_open_question(RunCaller(run["id"])).data["answer"]
    assert answer["by"] == f"{actor_of(api, 'runner')}:bo"


def test_async_client_can_name_a_person(api):
    async def identify():
        async with AsyncClient(api.url, api.secrets["runner"]) as client:
            return [(await each.identity())["actor"] for each in (client.acting_for("U01"), client)]

    assert asyncio.run(identify()) == [f"{actor_of(api, 'runner')}:U01", actor_of(api, "runner")]


@pytest.mark.parametrize("name", ["", "person:ann", "a b", "é", "a" * 255])
def test_invalid_name_is_refused(api, name):
    with pytest.raises(InvalidRequest, match="invalid name"):
        api.client("runner").acting_for(name)
    with api.http("runner") as http:
        assert http.get("/v1/identity", headers={"OAH-For": name.encode()}).status_code == 400


def test_run_key_and_a_persons_key_cannot_name_anybody(api):
    client = api.client("runner")
    client.submit(session := client.create_session("shell"), "one")
    for secret in (run_key(api.fence(api.start(session["id"]))), sign_in(api)):
        with Client(api.url, secret) as caller, pytest.raises(Forbidden, match="OAH-For"):
            caller.acting_for("bo").runs()


def sign_in(api):
    created = api.client().create_key("ann", scopes=["run"], workspace="default")
    statement = "UPDATE api_keys SET person = 'ann@example.test', sign_in = 'terminal' WHERE id = ?"
    RawDatabase(api.store_url).query(statement, created["id"])
    return created["secret"]


def test_runs_can_be_listed_by_their_end(apis):
    client = apis.client("runner")
    sessions = [client.create_session("shell", labels={"chat": name}) for name in "aaba"]
    late, early, other, _ = (client.submit(each, "x")["id"] for each in sessions)
    for index in (1, 0, 2):
        apis.work(sessions[index]["id"])
    since = client.run(late)["ended_at"]

    def ids(caller=client, **filters):
        return [each["id"] for each in caller.runs(**filters)]

    assert (ids(ended_since=since), ids(ended_since=since, label="chat=a")) == ([other, late], [late])
    assert (ids(ended_since="1h"), ids(ended_since="1h", status="failed")) == ([other, early, late], [])
    assert ids(apis.client("foreigner"), ended_since="1h") == []
    apis.client("operator").requeue(late)
    assert ids(ended_since=since) == [other]


@pytest.mark.filterwarnings("error::oah.client.ApiWarning")
def test_persons_budget_refuses_only_that_persons_new_runs(apis):
    def budget(*words):
        env = {"OAH_API_KEY": apis.secrets["admin"], "OAH_API_URL": apis.url}
        return CliRunner().invoke(oah, ["workspace", "budget", "default", *words], env=env).output

    runner = apis.client("runner")
    ann, session = runner.acting_for("ann"), runner.create_session("shell")
    assert budget("--per-person", "--max-cost", "10").startswith("each person has $10.00 per month")
    ann.submit(session, "one", idempotency_key="one")
    apis.settle(spend(apis, session, input_tokens=1, cost_usd=8))
    with pytest.warns(ApiWarning, match=r"nearly used up: \$8.00 of \$10.00"):
        ann.submit(session, "two")
    with pytest.warns(ApiWarning):
        accepted = ann.submit(session, "three")
    started = spend(apis, session, input_tokens=1, cost_usd=3)
    assert "nearly used up" in started.run.options[SUBMIT_WARNING]

    with pytest.raises(LimitReached, match=r"\$11.00 of \$10.00 per month, until \d{4}-\d\d-01") as refusal:
        ann.submit(session, "four", on_busy="interrupt")
    assert (refusal.value.code, runner.run(started.run.id)["cancel_requested_at"]) == ("person_budget_exhausted", None)
    assert ann.submit(session, "one", idempotency_key="one")["replayed"]
    with Client(apis.url, run_key(apis.fence(started))) as inside:
        inside.submit(inside.create_session("shell"), "child")
    runner.acting_for("bo").submit(session, "five")
    runner.submit(session, "six")
    apis.settle(started)
    assert apis.work(session["id"]) == accepted["id"]
    assert budget().strip().endswith(f"used up by {ann.identity()['actor']}")

    assert "5,000 tokens and $10.00" in budget("--per-person", "--max-tokens", "5000")
    assert budget("--per-person", "--remove") == "no budget\n"
    ann.submit(session, "seven")
    actions = [each["action"] for each in apis.client().audit(subject="default") if "budget" in each["action"]]
    assert actions == [f"workspace.person_budget_{each}" for each in ("removed", "set", "set")]


def test_usage_of_an_earlier_period_does_not_count(api):
    ann = api.client("runner").acting_for("ann")
    ann.submit(session := ann.create_session("shell"), "one")
    api.settle(spend(api, session, input_tokens=100))
    api.client().set_budget("default", period="day", max_tokens=100, per_person=True)
    with pytest.raises(LimitReached):
        ann.submit(session, "two")
    RawDatabase(api.store_url).query("UPDATE actor_usage SET day = '2020-01-01'")
    assert ann.submit(session, "two")["status"] == "queued"


FILTERS = {
    "KEY": {"KEY", "KEY:ann@example.test", "KEY:urn:x:Bo"},
    "KEY:Ann@example.test": {"KEY:ann@example.test"},
    "Ann@example.test": {"KEY:ann@example.test", "OTHER:ann@example.test", "person:ann@example.test"},
    "person:Ann@example.test": {"person:ann@example.test"},
    "urn:x:Bo": {"KEY:urn:x:Bo"},
    "Bo": {"OTHER:Bo"},
    "bo": set(),
    "%": set(),
    "key:": set(),
}


def test_actor_filter_has_one_meaning_everywhere(apis):
    def spell(text):
        return text.replace("KEY", actor_of(apis, "runner")).replace("OTHER", actor_of(apis, "operator"))

    runner, operator, admin = apis.client("runner"), apis.client("operator"), apis.client()
    named = [runner.acting_for("ann@example.test"), runner.acting_for("urn:x:Bo")]
    named += [operator.acting_for("ann@example.test"), operator.acting_for("Bo")]
    with Client(apis.url, sign_in(apis)) as person:
        for client in (runner, person, *named):
            client.submit(session := client.create_session("shell"), "one")
            apis.settle(spend(apis, session, input_tokens=1))
            client.cancel(client.submit(session, "two"))
    for text, actors in FILTERS.items():
        actor, expected = spell(text), set(map(spell, actors))
        usage = admin.usage("default", actor=actor)
        lists = (admin.runs(actor=actor), admin.sessions(actor=actor), admin.audit(actor=actor))
        assert [{each["actor"] for each in found} for found in lists] == [expected] * 3, text
        assert (set(usage["actors"]), usage["usage"]["input_tokens"] or 0) == (expected, len(expected)), text
        selection = {"actor": actor, "status": ["cancelled"]}
        assert admin.requeue_many(filter=selection, dry_run=True)["total"] == len(expected), text


def test_persons_budget_counts_a_name_across_keys(apis):
    old, new = (apis.client(name).acting_for("ann") for name in ("runner", "operator"))
    for client in (old, new):
        client.submit(session := client.create_session("shell"), "one")
        apis.settle(spend(apis, session, input_tokens=50))
    budget = apis.client().set_budget("default", max_tokens=100, per_person=True)["person_budget"]
    assert set(budget["exhausted_by"]) == {each.identity()["actor"] for each in (old, new)}
    with pytest.raises(LimitReached, match="100 of 100"):
        new.send_to_session(session, "two")
    assert apis.client("runner").acting_for("joann").submit(session, "two")["status"] == "queued"


@pytest.mark.parametrize("name", ["auth0|5f7c", "urn:x:1", "CORP\\ann", "a/b+c==", "x#EXT#", 42, UUID(int=7)])
def test_usual_ids_name_a_person(api, name):
    assert api.client("runner").acting_for(name).identity()["actor"] == f"{actor_of(api, 'runner')}:{name}"


@pytest.mark.parametrize("name", [None, True, 1.5])
def test_name_of_another_type_is_refused(api, name):
    with pytest.raises(InvalidRequest, match="must be text"):
        api.client("runner").acting_for(name)
