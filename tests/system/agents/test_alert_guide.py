"""Follow the guide for alerts with its own files, a real Alertmanager and the real Claude Code."""

import base64
import json
import re
import subprocess
from contextlib import contextmanager, suppress
from datetime import UTC, datetime

import httpx
import pytest
import yaml
from click.testing import CliRunner

from oah.adapters.mock_model import mock_model
from oah.cli.main import oah
from oah.cli.supervisor.stack import free_port
from tests.support import eventually
from tests.support.agents.real_agents import PROGRAMS, path
from tests.support.source import ROOT

pytestmark = pytest.mark.timeout(600)

WAIT = 120
GUIDE = (ROOT / "docs/how-to/alerts.md").read_text()
KEY = 'incidents/{}:{alertname="ShopDown"}'
MODEL_KEY = "dummy-model-key"
TOKEN = "dummy-token-of-alertmanager"
SIGNING = "whsec_" + base64.b64encode(b"dummy" * 6).decode()
DATABASE = "dummy-database-password"


def read_block(language):
    return re.search(rf"```{language}\n(.*?)```", GUIDE, re.DOTALL)[1]


@contextmanager
def alertmanager(directory, address):
    """Run Alertmanager with short intervals, and yield a function that posts the state of one alert."""
    config = yaml.safe_load(re.sub(r"https://\S+", address, read_block("yaml")))
    config["route"] |= {"group_wait": "0s", "group_interval": "1s", "repeat_interval": "1s"}
    (directory / "config.yml").write_text(yaml.safe_dump(config))
    (directory / "alert-token").write_text(f"{TOKEN}\n")
    listen = f"127.0.0.1:{free_port()}"
    options = ["--config.file=config.yml", "--storage.path=data", "--cluster.listen-address="]

    def post(summary, **times):
        alert = {"labels": {"alertname": "ShopDown"}, "annotations": {"summary": summary}, **times}
        with suppress(httpx.TransportError):  # It may still be starting.
            httpx.post(f"http://{listen}/api/v2/alerts", json=[alert], trust_env=False).raise_for_status()

    with subprocess.Popen(
        ["prometheus-alertmanager", *options, f"--web.listen-address={listen}"], cwd=directory
    ) as child:
        try:
            yield post
        finally:
            child.kill()


@pytest.fixture
def model():
    with mock_model() as started:
        yield started


def test_alert_gets_one_conversation_an_approval_and_a_reply(start_fleet, model, receiver, tmp_path):
    env = {"PATH": path("claude-code"), "OAH_WEBHOOKS__ALLOW_PRIVATE": "true", "OAH_WORKER__PRESSURE__LOAD": "0"}
    fleet = start_fleet(workers=1, lease_seconds=30, env=env, ready_within=WAIT)
    client = fleet.client
    client.set_secret("ANTHROPIC_API_KEY", MODEL_KEY, origin=model.url)
    for name, value in (("ALERT_TOKEN", TOKEN), ("CHAT_SIGNING", SIGNING), ("DATABASE", DATABASE)):
        client.set_secret(name, f"{value}\n" if name != "DATABASE" else value)
    variables = {"ANTHROPIC_BASE_URL": model.url, "HTTPS_PROXY": model.url, "DATABASE": {"secret": "DATABASE"}}
    client.update_workspace("default", defaults={"env": variables})
    file = read_block("toml").replace("https://chat.example.com/oah", receiver.url)
    applied = CliRunner().invoke(oah, ["apply", "-"], file, {"OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key})
    assert applied.exit_code == 0, applied.output

    def list_outcomes(outcome):
        return [each for each in reversed(client.schedule_firings("incidents")) if each["outcome"] == outcome]

    def list_events(kind):
        events = {each.id: each.verified(SIGNING) for each in list(receiver.got)}
        return sorted((each for each in events.values() if each["type"] == kind), key=lambda each: each["number"])

    def now():
        return datetime.now(UTC).isoformat()

    with alertmanager(tmp_path, re.search(r"receives webhooks at (\S+)", applied.output)[1]) as post:

        def report(count, summary, **times):
            """Keep posting an alert, as Prometheus does, until the schedule has `count` runs."""
            eventually(
                lambda: post(summary, **times) or len(list_outcomes("submitted")) >= count, within=WAIT, every=0.3
            )

        command = PROGRAMS["claude-code"].call_shell("echo restart shop > done")
        began = now()
        report(1, "first-state " + model.plan(command, f"Restarted with {DATABASE}."), startsAt=began)
        eventually(lambda: list_outcomes("repeated"), within=WAIT)
        [question] = eventually(lambda: list_events("question.asked"), within=WAIT)
        report(2, "second-state", startsAt=began)
        report(3, "third-state", startsAt=began, endsAt=now())
        report(4, "fourth-state", startsAt=now())

    runs = [each["run_id"] for each in list_outcomes("submitted")]
    assert [client.run(each)["status"] for each in runs] == ["waiting_tool", "queued", "queued", "queued"]
    assert (question["session"]["key"], client.run(runs[0])["question"]["rule"]) == (KEY, "risky")
    client.send_input(runs[0], "yes")
    eventually(lambda: len(list_events("run.completed")) == len(runs), within=WAIT)

    replies = list_events("run.completed")
    assert [(each["run"]["id"], each["session"]["key"]) for each in replies] == [(each, KEY) for each in runs]
    assert replies[0]["reply"] == {"text": f"Restarted with {'*' * len(DATABASE)}.", "truncated": False}
    [session] = client.sessions()
    assert client.download_file(session, "done") == b"restart shop\n"
    conversation = json.dumps(model.requests_containing("fourth-state")[-1].body["messages"])
    states = list(dict.fromkeys(re.findall(r"(\w+)-state", conversation)))
    assert states == ["first", "second", "third", "fourth"]
    assert "resolved" in model.requests_containing("third-state")[-1].last
