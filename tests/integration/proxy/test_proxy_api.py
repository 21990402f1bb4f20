"""Test how bound secrets, limits, hard budgets and host lists are set and refused."""

from contextlib import closing

import pytest
from click.testing import CliRunner

from oah.cli.main import oah
from oah.errors import AgentError, Forbidden, InvalidRequest
from oah.resources.process import load_admission_rules
from oah.settings import Settings
from tests.support.harnesses.api import deploy
from tests.support.servers.servers_redis import FakeServer

ORIGIN = "https://provider.test"


@pytest.fixture
def api(sqlite_url, tmp_path):
    """An API that knows the built-in profiles."""
    rules = load_admission_rules(Settings(data_dir=tmp_path))
    known = {"rules": rules, "profiles": lambda: tuple(rules.agent_options)}
    with closing(FakeServer().broker()) as broker, deploy(sqlite_url, broker, tmp_path, **known) as deployment:
        yield deployment


def command(api, line, text=None):
    return CliRunner().invoke(oah, ["--url", api.url, *line.split()], text, {"OAH_API_KEY": api.secrets["admin"]})


def test_secret_keeps_its_origin_until_it_is_deleted(api):
    client, secrets = api.client("manager"), api.context.secrets
    assert ORIGIN in command(api, f"secret set KEY --origin {ORIGIN}/", "the first key").stdout
    assert client.set_secret("KEY", "the second key")["origin"] == ORIGIN
    assert api.client().reencrypt_secrets() == {"count": 1}
    for value, origin in (("two\nlines", None), ("a key", ""), ("a key", f"{ORIGIN}/v1")):
        with pytest.raises(InvalidRequest):
            client.set_secret("KEY", value, origin=origin)
    assert ORIGIN in command(api, "secret list").stdout
    assert secrets.resolve_secret("KEY", "default").value == "the second key"
    with pytest.raises(AgentError) as refused:
        secrets.get_secret("KEY", "default")
    assert refused.value.code == "secret_bound"
    client.delete_secret("KEY")
    assert client.set_secret("KEY", "the third key")["origin"] is None


def test_limit_that_cannot_be_enforced_is_refused_at_submit(api):
    client, env = api.client(), {"OPENAI_API_KEY": "dummy"}
    for agent, variables in (("shell", env), ("pi", env), ("codex", {})):
        with pytest.raises(InvalidRequest) as refused:
            client.submit(client.create_session(agent, env=variables), "x", max_tokens=5)
        assert refused.value.code == "limit_unenforceable"
    session = client.create_session("codex", env=env)
    for options in ({"max_tokens": 0}, {"max_cost_usd": -1}, {"max_tokens": 5, "on_busy": "steer"}):
        with pytest.raises(InvalidRequest):
            client.submit(session, "x", **options)
    assert command(api, f"run submit {session['id']} x --max-cost nan").exit_code == 2
    assert client.run(client.submit(session, "x", max_cost_usd=2))["max_cost_usd"] == 2


def test_only_a_pool_of_exec_is_expected_to_bring_its_own_key(api):
    client = api.client()
    assert client.submit(client.create_session("codex", pool="private-0123456789ab"), "x", max_tokens=5)
    with pytest.raises(InvalidRequest, match="cannot be enforced"):
        client.submit(client.create_session("codex", pool="private-gpu"), "x", max_tokens=5)


def test_budget_stops_active_runs_until_that_is_turned_off(api):
    client = api.client()
    assert not client.set_budget("default", max_tokens=5)["budget"]["stop_active_runs"]
    assert "stops active runs" in command(api, "workspace budget default --stop-active-runs").stdout
    assert client.set_budget("default", max_tokens=9)["budget"]["stop_active_runs"]
    assert "stops active runs" not in command(api, "workspace budget default --no-stop-active-runs").stdout


def test_session_cannot_ask_for_more_hosts_than_its_workspace(api):
    client = api.client("manager")
    assert client.update_workspace("default", allowed_hosts=["*.A.test"])["allowed_hosts"] == ["*.a.test"]
    session = client.create_session("shell", allowed_hosts=["x.a.test"])
    repository = {"url": "https://git.test/a.git", "setup_hosts": ["b.test"]}
    for fields in ({"allowed_hosts": ["b.test"]}, {"repository": repository}):
        with pytest.raises(Forbidden, match=r"do not include b\.test"):
            client.create_session("shell", **fields)
    for hosts, error in ((["b.test"], Forbidden), (["https://x.a.test"], InvalidRequest)):
        with pytest.raises(error):
            client.update_session(session, allowed_hosts=hosts)
    assert client.update_session(session, allowed_hosts=[])["allowed_hosts"] == []
    for value, stored in (("none", []), ("any", None)):
        assert command(api, f"workspace update default --allow-host {value}").exit_code == 0
        assert client.workspace("default")["allowed_hosts"] == stored


@pytest.mark.parametrize("line", ["workspace update default", "workspace defaults default"])
def test_command_prints_an_empty_host_list_as_none(api, line):
    fields = [each.split() for each in command(api, f"{line} --allow-host none").stdout.splitlines()]
    assert ["allowed_hosts", "none"] in fields


def test_session_shows_its_provider_without_a_path_or_a_login(api):
    client = api.client()
    client.set_secret("KEY", "dummy", origin=ORIGIN)
    bedrock = {"CLAUDE_CODE_USE_BEDROCK": "1", "AWS_REGION": "eu-west-1"}
    for env, kind, origin in (
        ({}, "anthropic", "https://api.anthropic.com"),
        ({"ANTHROPIC_API_KEY": {"secret": "KEY"}}, "gateway", ORIGIN),
        ({"ANTHROPIC_BASE_URL": f"{ORIGIN}/token"}, "gateway", ORIGIN),
        ({"ANTHROPIC_BASE_URL": "https://me:password@provider.test"}, "gateway", None),
        (bedrock, "bedrock", "https://bedrock-runtime.eu-west-1.amazonaws.com"),
    ):
        assert client.create_session("claude-code", env=env)["provider"] == {"kind": kind, "origin": origin}
    assert client.create_session("claude-code", env={"ANTHROPIC_BASE_URL": {"secret": "URL"}})["provider"] is None
    assert client.create_session("shell")["provider"] is None
