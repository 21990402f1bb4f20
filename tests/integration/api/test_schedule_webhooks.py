"""Test the schedules that webhooks fire, and the secrets that prove webhooks."""

import base64
import json
import shlex
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta

import pytest
from click.testing import CliRunner
from sqlalchemy import select, update

from oah.adapters.sql.schema.fleet import schedule_firings
from oah.cli.main import oah
from oah.client import KeyedSession
from oah.core.policy.messaging.relations import require_reach
from oah.errors import AgentError, Conflict, Forbidden, InvalidRequest, RequestError
from oah.features.schedules.sql.firings import FiringRepository
from oah.ports.secrets import require_resolved, require_secret
from oah.resources.process import load_admission_rules
from oah.settings import Settings
from tests.support.harnesses.api import deploy
from tests.support.servers.servers_redis import FakeServer

pytestmark = pytest.mark.expensive

AGENT = "claude-code-direct"
TOKEN = "dummy-token-of-the-sender"
SIGNING = "whsec_" + base64.b64encode(b"dummy" * 6).decode()
BOTH = pytest.mark.parametrize("api", ["sqlite", "postgresql"], indirect=True)


@pytest.fixture
def api(request, tmp_path):
    is_postgres = getattr(request, "param", None) == "postgresql"
    url = request.getfixturevalue("postgres_fresh_url" if is_postgres else "sqlite_url")
    rules = load_admission_rules(Settings(data_dir=tmp_path))
    options = {"rules": rules, "profiles": lambda: tuple(rules.agent_options)}
    with closing(FakeServer().broker()) as broker, deploy(url, broker, tmp_path, **options) as deployment:
        deployment.client().set_secret("HOOK", TOKEN)
        yield deployment


def create(api, name="alerts", session=None, **webhook):
    fields = {"secret": "HOOK", "key_from": "id", **webhook}
    session = session or {"agent": AGENT, "permissions": "ask"}
    return api.client().create_schedule(name, "@webhook", run={"input": "Look"}, session=session, webhook=fields)


def post(api, schedule, body, token=TOKEN):
    content = body if isinstance(body, bytes) else json.dumps(body).encode()
    with api.http(None) as http:
        return http.post(schedule["webhook_path"], content=content, headers={"authorization": f"Bearer {token}"})


def send(api, schedule, **body):
    return post(api, schedule, body).raise_for_status().json()


def history(api, schedule):
    return [(each["outcome"], each["detail"]) for each in reversed(api.client().schedule_firings(schedule))]


def age_history(api, age):
    with api.store.open(FiringRepository)._database.write() as connection:
        for at in connection.scalars(select(schedule_firings.c.fire_at)).all():
            connection.execute(update(schedule_firings).filter_by(fire_at=at).values(fire_at=at - age))


@pytest.mark.journey
def test_deliveries_become_turns_of_their_incident(api):
    client, schedule = api.client(), create(api)
    assert (schedule["overlap"], schedule["next_at"], schedule["run"]["input"]) == ("queue", None, "Look")
    bodies = [{"id": "a", "n": 1}, {"id": "a", "n": 1}, {"id": "b"}, {"other": 1}, {"id": "a", "n": 2}]
    first, _, other, _, second = (send(api, schedule, **each)["run_id"] for each in bodies)
    assert history(api, schedule) == [
        ("submitted", None),
        ("repeated", f"an equal body has started {first}"),
        ("submitted", None),
        ("ignored", "the body has no match for id"),
        ("submitted", None),
    ]
    keys = [client.session(client.run(each)["session_id"])["key"] for each in (first, second, other)]
    assert (keys, len(client.sessions())) == (["alerts/a", "alerts/a", "alerts/b"], 2)
    run = api.store.runs.get_run(second, None)
    [attachment] = run.options["attachments"]
    assert (run.input, attachment["name"], run.actor) == ("Look", "event.json", "schedule:alerts")
    assert json.loads(base64.b64decode(attachment["data"])) == bodies[-1]
    assert client.schedule(schedule)["last_at"]


@BOTH
def test_parallel_deliveries_keep_one_run_per_body_one_session_per_key_and_the_limit(api):
    schedule = create(api, max_per_hour=4)
    with ThreadPoolExecutor(20) as pool:
        equal = [each["outcome"] for each in pool.map(lambda _: send(api, schedule, id="a"), range(20))]
        assert sorted(equal) == ["repeated"] * 19 + ["submitted"]
        storm = [each["outcome"] for each in pool.map(lambda n: send(api, schedule, id="b", n=n), range(8))]
        assert sorted(storm) == ["skipped"] * 5 + ["submitted"] * 3
    assert send(api, schedule, id="c")["outcome"] == "skipped"
    client = api.client()
    assert (len(client.runs()), len(client.sessions()), len(history(api, schedule))) == (4, 2, 29)


@BOTH
def test_limit_lasts_an_hour_and_a_repeat_a_day_however_long_the_history(api, monkeypatch):
    monkeypatch.setattr("oah.features.schedules.services.deliveries.MAX_STORED_FIRINGS", 2)
    schedule = create(api, max_per_hour=1)
    api.client().cancel(send(api, schedule, id="a")["run_id"])
    assert [send(api, schedule, id="b")["outcome"] for _ in range(4)] == ["skipped"] * 4
    assert len(history(api, schedule)) == 3
    age_history(api, timedelta(minutes=61))
    assert [send(api, schedule, id=each)["outcome"] for each in "ab"] == ["repeated", "submitted"]
    age_history(api, timedelta(hours=23))
    assert [send(api, schedule, id=each)["outcome"] for each in "ba"] == ["repeated", "submitted"]


def test_refused_request_stores_nothing(api):
    client, schedule = api.client(), create(api)
    timed = client.create_schedule("timed", "@daily", run={"input": "x"}, session={"agent": "shell"})
    elsewhere = [{"webhook_path": f"/schedule-webhooks/{each}"} for each in ("sch_none", "alerts", timed["id"])]
    responses = [post(api, each, {"id": 1}) for each in elsewhere]
    responses += [post(api, schedule, {"id": 1}, token) for token in ("wrong", api.secrets["admin"])]
    assert {(each.status_code, each.text) for each in responses} == {(401, responses[0].text)}
    largest = json.dumps({"id": 1}).encode().ljust(512 * 1024)
    assert post(api, schedule, largest + b" ").status_code == 413
    assert (history(api, schedule), client.sessions()) == ([], [])
    assert post(api, schedule, largest).json()["outcome"] == "submitted"


def test_paused_schedule_skips_and_a_full_queue_asks_for_a_retry(api):
    client, schedule = api.client(), create(api)
    client.update_schedule(schedule, paused=True)
    assert send(api, schedule, id="a")["outcome"] == "skipped"
    assert client.update_schedule(schedule, paused=False)["next_at"] is None
    client.update_workspace("default", max_queued_runs=0)
    assert post(api, schedule, {"id": "a"}).status_code == 503
    send(api, schedule, unrelated=1)
    assert client.sessions() == []
    assert "alerts" in [each["culprit"] for each in client.problems()]
    client.update_workspace("default", max_queued_runs=None)
    assert [send(api, schedule, id="a")["outcome"] for _ in range(2)] == ["submitted", "repeated"]
    assert [each[0] for each in history(api, schedule)] == ["skipped", "refused", "ignored", "submitted", "repeated"]
    assert "alerts" not in [each["culprit"] for each in client.problems()]


def test_delivery_reaches_only_the_schedules_own_session_and_has_its_settings(api):
    client, schedule = api.client(), create(api)
    foreign = client.submit(KeyedSession("alerts/a", AGENT, permissions="all"), "mine")["session_id"]
    assert send(api, schedule, id="a")["outcome"] == "refused"
    assert foreign in history(api, schedule)[-1][1]
    client.close_session(foreign, cancel=True)
    own = client.run(send(api, schedule, id="a")["run_id"])["session_id"]
    api.work(own)
    client.update_session(own, permissions="all")
    later = api.store.runs.get_run(send(api, schedule, id="a", n=2)["run_id"], None)
    session = api.store.sessions.get_session_of_run(later)
    assert (session.id, session.options["permissions"]) == (own, "ask")
    recipient = api.store.sessions.get_session(client.create_session(AGENT, messages_from="workspace")["id"], None)
    with pytest.raises(Forbidden, match="outsider"):
        require_reach([session], [recipient], api.context.rules, is_answer=lambda: False)
    client.delete_schedule(schedule)
    assert send(api, create(api), id="a", n=3)["outcome"] == "refused"


def test_workspace_defaults_bring_neither_publishing_nor_a_script_agent(api):
    client = api.client()
    client.set_repository("shop", url="https://git.example.test/shop.git")
    client.update_workspace("default", defaults={"agent": AGENT, "repository": "shop", "auto_publish": "branch"})
    schedule = create(api, session={"title": "Alert"}, key_from=None)
    session = api.store.sessions.get_session(client.run(send(api, schedule, n=1)["run_id"])["session_id"], None)
    assert (session.repository.name, session.key, "auto_publish" in session.options) == ("shop", None, False)
    assert session.state != "open"
    client.update_workspace("default", defaults={"agent": "shell"})
    assert send(api, schedule, n=2)["outcome"] == "refused"


def test_unsafe_definition_is_refused_at_creation_and_at_an_update(api):
    client, schedule = api.client(), create(api)
    client.set_secret("SHORT", "too-short")
    client.set_secret("BOUND", TOKEN, origin="https://api.example.test")
    cases = [
        ({"session": {"agent": "shell"}}, "not known to have a model"),
        ({"session": {"agent": "nobody"}}, "nobody"),
        ({"session": {"agent": AGENT, "key": "k"}}, "own sessions"),
        ({"session": None, "session_id": client.create_session(AGENT)["id"]}, "own sessions"),
        ({"session": {"agent": AGENT, "auto_publish": "branch"}}, "cannot publish"),
        ({"session": {"agent": AGENT, "env": {"A": {"secret": "HOOK"}}}}, "no session can have it"),
        ({"run": {"input": "x", "publish": {}}}, "cannot publish"),
        ({"change": "deps"}, "cannot publish"),
        ({"overlap": "skip"}, "deliveries queue"),
        ({"cron": "@daily"}, "needs the cron expression @webhook"),
        ({"webhook": None}, "webhook"),
        ({"webhook": {"secret": "MISSING"}}, "no secret named MISSING"),
        ({"webhook": {"secret": "SHORT"}}, "cannot prove"),
        ({"webhook": {"secret": "BOUND"}}, "origin"),
        ({"webhook": {"secret": "HOOK", "key_from": "$.id"}}, "key_from"),
    ]
    valid = {"cron": "@webhook", "run": {"input": "x"}, "session": {"agent": AGENT}, "webhook": {"secret": "HOOK"}}
    for change, message in cases:
        with pytest.raises(RequestError, match=message):
            client.create_schedule("other", **valid | change)
        with pytest.raises(RequestError, match=message):
            client.update_schedule(schedule, **change)
    with pytest.raises(Forbidden, match="manage"):
        api.client("runner").create_schedule("other", **valid)
    with pytest.raises(InvalidRequest, match="cannot be triggered"):
        client.trigger_schedule(schedule)
    assert client.schedules() == [schedule]


def test_secret_that_proves_webhooks_is_reserved_validated_and_kept(api):
    client = api.client()
    client.set_secret("SIGN", SIGNING)
    session = client.create_session("shell")
    schedule, webhook = create(api), client.create_webhook("https://hooks.example.test", secret_name="SIGN")
    assert (webhook["secret"], webhook["secret_name"]) == ("", "SIGN")
    for name, owner in (("HOOK", "schedule alerts"), ("SIGN", f"webhook {webhook['id']}")):
        with pytest.raises(Forbidden, match=owner):
            client.create_session("shell", env={"A": {"secret": name}})
        with pytest.raises(Forbidden, match=owner):
            client.create_session("shell", repository={"url": "https://git.example.test/a.git", "secret": name})
        with pytest.raises(Forbidden, match=owner):
            client.update_session(session, env={"A": {"secret": name}})
        for read_for_run in (require_resolved, require_secret):
            with pytest.raises(AgentError, match=owner):
                read_for_run(api.context.secrets, name, "default")
        with pytest.raises(Conflict, match=owner):
            client.delete_secret(name)
        with pytest.raises(InvalidRequest, match=f"value of {name}"):
            client.set_secret(name, "two\nlines of enough length")
        with pytest.raises(InvalidRequest, match="origin"):
            client.set_secret(name, SIGNING, origin="https://api.example.test")
    with pytest.raises(InvalidRequest, match="cannot sign"):
        client.update_webhook(webhook, secret_name="HOOK")
    with pytest.raises(Forbidden, match="manage"):
        api.client("operator").create_webhook("https://other.example.test", secret_name="SIGN")

    rotated = "whsec_" + base64.b64encode(b"other" * 6).decode()
    for name in ("HOOK", "SIGN"):
        client.set_secret(name, f"{rotated}\n")
    assert [post(api, schedule, {}, each).status_code for each in (TOKEN, rotated)] == [401, 200]
    client.test_webhook(webhook)
    assert api.store.deliveries.claim_deliveries(webhook["id"], limit=1, hold=timedelta(0)).secret == rotated
    assert client.update_webhook(webhook, secret=SIGNING)["secret_name"] is None
    client.delete_secret("SIGN")


def test_outgoing_webhook_has_the_key_and_a_limited_reply_only_on_request(api):
    client = api.client()
    plain = client.create_webhook("https://plain.example.test")
    asking = client.create_webhook("https://asking.example.test", include_reply=True)

    def claim(webhook):
        batch = api.store.deliveries.claim_deliveries(webhook["id"], limit=9, hold=timedelta(hours=1))
        return sorted((json.loads(each.body) for each in batch.claimed), key=lambda each: each["number"])

    for output in ("Restarted.", "x" + "é" * 20_000):
        api.work(client.submit(KeyedSession("ticket-7", AGENT), "Look")["session_id"], output=output)
    assert [(each["session"]["key"], "reply" in each) for each in claim(plain)] == [("ticket-7", False)] * 2
    assert [each["reply"] for each in claim(asking)] == [
        {"text": "Restarted.", "truncated": False},
        {"text": "x" + "é" * 16_383, "truncated": True},
    ]

    run = client.submit(KeyedSession("ticket-7", AGENT), "Again")
    api.work(run["session_id"], output="first", error="agent_error")
    client.requeue(run["id"])
    api.work(run["session_id"], output="second")
    ends = [each["reply"] for each in claim(asking) if each["type"].startswith("run.")]
    assert ends == [None, {"text": "second", "truncated": False}]


def test_commands_show_the_address_and_the_outcomes_in_a_named_workspace(api):
    def command(line):
        words = ["--url", api.url, "schedule", *shlex.split(line), "--workspace", "foreign"]
        result = CliRunner().invoke(oah, words, env={"OAH_API_KEY": api.secrets["admin"]})
        assert result.exit_code == 0, (result.output, result.exception)
        return result.stdout

    namesake = create(api)
    api.client().set_secret("HOOK", TOKEN, workspace="foreign")
    created = command(f"create alerts @webhook Look --agent {AGENT} --webhook-secret HOOK --key-from id")
    changed = json.loads(command("update alerts --max-per-hour 3 --json"))
    assert changed["webhook"] == {"secret": "HOOK", "key_from": "id", "max_per_hour": 3}
    command("pause alerts")
    send(api, changed, id=1)
    for printed in (created, command("resume alerts"), command("show alerts")):
        assert api.url + changed["webhook_path"] in printed
    assert "the schedule is paused" in command("firings alerts")
    assert "on delivery" in command("list")
    command("delete alerts")
    assert api.client().schedules() == [namesake]
