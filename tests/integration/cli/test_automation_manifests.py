"""Manage a workspace's fields, webhooks and schedules with `oah apply`."""

import base64
import json
import shlex
from contextlib import closing

import pytest
from click.testing import CliRunner

from oah.cli.main import oah
from oah.resources.process import load_admission_rules
from oah.settings import Settings
from tests.support.harnesses.api import deploy
from tests.support.servers.servers_redis import FakeServer

pytestmark = pytest.mark.expensive

SIGNING = "whsec_" + base64.b64encode(b"dummy" * 6).decode()
REPOSITORY = '[repositories.shop]\nurl = "https://git.example.test/shop.git"\n'
FILE = f"""
[workspace]
max_active_runs = 4
allowed_hosts = ["Example.test"]
budget = {{ period = "day", max_cost_usd = 50, stop_active_runs = true }}
person_budget.max_tokens = 1000
defaults = {{ agent = "claude-code-direct", repository = "shop", env.MODE = "test" }}

[[workspace.answers]]
action = "ask"
matches = "restart"

{REPOSITORY}
[webhooks.chat]
url = "https://chat.example.test/hook"
secret = "SIGN"
events = ["run.*"]
include_reply = true
timeout_seconds = 2.5

[schedules.alerts]
cron = "@webhook"
webhook = {{ secret = "HOOK", key_from = "groupKey" }}
run.input = "Investigate"

[schedules.nightly]
cron = "30 2 * * *"
timezone = "Europe/Berlin"
session = {{ agent = "shell", env.A = "1" }}
run = {{ input = "make test", timeout_seconds = 60 }}
"""


@pytest.fixture
def api(sqlite_url, tmp_path):
    rules = load_admission_rules(Settings(data_dir=tmp_path))
    options = {"rules": rules, "profiles": lambda: tuple(rules.agent_options)}
    with closing(FakeServer().broker()) as broker, deploy(sqlite_url, broker, tmp_path, **options) as deployment:
        deployment.client().set_secret("SIGN", SIGNING)
        deployment.client().set_secret("HOOK", "dummy-token-of-the-sender")
        yield deployment


def apply(api, text, options="", *, status=0, key="admin"):
    words = ["--url", api.url, "apply", "-", *shlex.split(options)]
    result = CliRunner().invoke(oah, words, input=text, env={"OAH_API_KEY": api.secrets[key]})
    assert result.exit_code == status, (result.output, result.exception)
    assert SIGNING not in result.output
    return result.output


def list_actions(output):
    return {f"{each['kind']} {each['name']}": each["action"] for each in json.loads(output)["items"]}


def read_last_change(api):
    return next(iter(api.client().audit()))


@pytest.mark.journey
def test_file_changes_only_its_own_fields_and_only_once(api):
    client, untouched = api.client(), read_last_change(api)
    preview = apply(api, FILE, "--dry-run")
    assert "  + budget.max_cost_usd = 50.0\n" in preview and '  + secret = "SIGN"\n' in preview
    assert read_last_change(api) == untouched
    printed = apply(api, FILE)
    assert printed.endswith("1 updated, 4 created\n")
    assert api.url + client.schedule("alerts")["webhook_path"] in printed
    applied = read_last_change(api)
    assert apply(api, FILE, "--prune").endswith("5 unchanged\n")
    assert read_last_change(api) == applied

    [webhook] = client.webhooks()
    defaults = client.workspace("default")["defaults"]
    client.update_workspace("default", max_queued_runs=9, defaults={**defaults, "model": "small"})
    client.set_budget("default", period="day", max_cost_usd=50, max_tokens=77)
    client.update_webhook(webhook, active=False, description="ours")
    client.update_schedule("nightly", paused=True, overlap="queue")
    edits = {"runs = 4": "runs = false", "usd = 50": "usd = 60", '"test"': '"live"', "reply = true": "reply = false"}
    edited = FILE.replace("make test", "make check").replace("runs = true", "runs = false")
    for old, new in edits.items():
        edited = edited.replace(old, new)
    assert apply(api, edited).endswith("3 updated, 2 unchanged\n")
    workspace, budget, nightly = client.workspace("default"), client.usage()["budget"], client.schedule("nightly")
    assert (workspace["max_active_runs"], workspace["max_queued_runs"]) == (None, 9)
    assert workspace["defaults"] == {**defaults, "model": "small", "env": {"MODE": "live"}}
    assert (budget["max_cost_usd"], budget["max_tokens"], budget["stop_active_runs"]) == (60, 77, False)
    assert (nightly["run"]["input"], nightly["paused"], nightly["overlap"]) == ("make check", True, "queue")
    assert client.webhooks() == [
        {**client.webhook(webhook), "active": False, "description": "ours", "include_reply": False}
    ]

    apply(api, edited, "--prune")
    assert (client.workspace("default"), client.usage()["budget"]) == (workspace, budget)
    assert (client.schedule("nightly")["paused"], client.schedule("nightly")["overlap"]) == (True, "skip")
    assert (client.webhook(webhook)["active"], client.webhook(webhook)["description"]) == (False, None)
    assert apply(api, edited, "--prune").endswith("5 unchanged\n")


def test_change_made_while_the_prompt_waits_is_kept(api, monkeypatch):
    client = api.client()
    apply(api, FILE)
    client.create_webhook("https://old.example.test")
    defaults = {**client.workspace("default")["defaults"], "model": "small"}
    monkeypatch.setattr(
        "oah.cli.commands.admin.apply.confirm", lambda *_, **__: client.update_workspace("default", defaults=defaults)
    )
    apply(api, FILE.replace('"test"', '"live"'), "--prune")
    assert client.workspace("default")["defaults"] == {**defaults, "env": {"MODE": "live"}}


def test_prune_deletes_only_the_files_kinds_in_its_workspace_and_only_after_success(api):
    client = api.client()
    apply(api, FILE)
    client.create_schedule("theirs", "@daily", run={"input": "x"}, session={"agent": "shell"}, workspace="foreign")
    twin = client.create_webhook("https://chat.example.test/hook")["id"]
    assert list_actions(apply(api, REPOSITORY, "--prune --yes --json")) == {"repository shop": "unchanged"}

    renamed = FILE.replace("schedules.nightly", "schedules.daily")
    refused = renamed.replace("timeout_seconds = 60", "priority = 999")
    actions = list_actions(apply(api, refused, "--prune --yes --json", status=1))
    assert [actions[each] for each in ("schedule daily", "schedule nightly", f"webhook {twin}")] == [
        "failed",
        "kept",
        "kept",
    ]
    actions = list_actions(apply(api, renamed, "--prune --yes --json"))
    assert list(actions.values())[-3:] == ["created", "deleted", "deleted"]
    apply(api, "[schedules]", "--prune --yes")
    assert [each["name"] for each in client.schedules()] == ["theirs"]
    assert ([each["secret_name"] for each in client.webhooks()], len(client.repositories())) == (["SIGN"], 1)


def test_mistake_changes_nothing_and_a_dry_run_finds_it(api):
    untouched = read_last_change(api)
    mistakes = [
        ('"shell"', '"shel"', "unknown agent 'shel'"),
        ('"claude-code-direct"', '"claud"', "line 7: workspace.defaults.agent: unknown agent"),
        ('"claude-code-direct"', '"shell"', "cannot take a webhook's body"),
        ('agent = "claude-code-direct", ', "", "no default agent"),
        ('"SIGN"', '"SING"', "line 18: webhooks.chat.secret: no secret named SING"),
        ('"HOOK"', '"HOKE"', "no secret named HOKE"),
        ('env.A = "1"', 'env.A.secret = "HOOK"', "HOOK is meant for sessions"),
        ('repository = "shop"', 'repository = "shpo"', "unknown repository 'shpo'"),
        ("30 2", "30 25", "not a valid cron expression"),
        ("Berlin", "Berln", "not a valid time zone"),
        ('"restart"', '"(restart"', "workspace.answers"),
    ]
    for old, new, message in mistakes:
        for options in ("--dry-run", ""):
            assert message in apply(api, FILE.replace(old, new), options, status=2)
    assert read_last_change(api) == untouched


def test_refusal_is_reported_for_each_entry(api):
    api.client().set_secret("SIGN", "not a signing secret")
    items = json.loads(apply(api, FILE, "--json", status=1, key="manager"))["items"]
    assert [each["action"] for each in items] == ["failed", "created", "failed", "failed", "created"]
    assert "requires the scope 'admin'" in items[0]["error"] and "cannot sign a webhook" in items[2]["error"]
