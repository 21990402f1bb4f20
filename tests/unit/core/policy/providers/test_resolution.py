"""Test where the built-in profiles send a session's model requests. Nothing is contacted."""

import json

import pytest

from oah.adapters.agents.drivers.provider_launch import add_provider, build_proxy_variables
from oah.adapters.agents.profiles import load_profiles
from oah.cli.commands.start.local_profiles import find_profile
from oah.core.dialogue.config.profile import build_provider_rules
from oah.core.dialogue.launch import Launch
from oah.core.policy.providers.proxy_routes import RoutePlan, explain_unmetered, plan_routes
from oah.core.policy.providers.resolution import resolve_provider
from oah.errors import AgentError

TOKEN = "AWS_BEARER_TOKEN_BEDROCK"
BEDROCK = {"CLAUDE_CODE_USE_BEDROCK": "1", TOKEN: "a", "ANTHROPIC_API_KEY": "b"}
FOUNDRY = {"CLAUDE_CODE_USE_FOUNDRY": "True", "ANTHROPIC_FOUNDRY_API_KEY": "a", "ANTHROPIC_FOUNDRY_RESOURCE": "own"}
IRELAND = "https://bedrock-runtime.eu-west-1.amazonaws.com"
PROXY = "http://127.0.0.1:1"


def resolve(env):
    return resolve_provider(build_provider_rules(load_profiles()["claude-code-acp"]), env)


@pytest.mark.parametrize(
    ("env", "bound", "plan"),
    [
        (BEDROCK | {"AWS_REGION": "eu-west-1"}, {}, RoutePlan({TOKEN: IRELAND}, "")),
        (BEDROCK | FOUNDRY, {TOKEN: IRELAND}, RoutePlan({TOKEN: IRELAND}, "")),
        (FOUNDRY, {}, RoutePlan({"ANTHROPIC_FOUNDRY_API_KEY": "https://own.services.ai.azure.com"}, "/anthropic")),
    ],
)
def test_key_goes_to_the_address_of_its_kind(env, bound, plan):
    assert plan_routes(resolve(env), bound, metered=True) == plan


@pytest.mark.parametrize(
    ("region", "bound", "code"),
    [
        ("us-east-1", {TOKEN: IRELAND}, "origin_mismatch"),
        ("", {}, "limit_unenforceable"),
        ("other.test/", {}, "limit_unenforceable"),
    ],
)
def test_wrong_or_unknown_region_is_refused(region, bound, code):
    with pytest.raises(AgentError) as refused:
        plan_routes(resolve(BEDROCK | {"AWS_REGION": region}), bound, metered=True)
    assert refused.value.code == code


@pytest.mark.parametrize("kind", ["BEDROCK", "FOUNDRY", "VERTEX", "MANTLE"])
def test_unused_anthropic_key_does_not_make_a_limit_enforceable(kind):
    provider = resolve({f"CLAUDE_CODE_USE_{kind}": "1", "ANTHROPIC_API_KEY": "a"})
    assert "use a gateway" in explain_unmetered("agent", provider)


def test_proxy_replaces_foundrys_resource():
    variables = build_proxy_variables(load_profiles()["claude-code"], FOUNDRY, PROXY)
    assert variables == {"ANTHROPIC_FOUNDRY_BASE_URL": PROXY, "ANTHROPIC_FOUNDRY_RESOURCE": ""}


@pytest.mark.parametrize("rules", [None, {"deny": ["Bash"]}])
def test_proxys_settings_keep_the_hooks_and_rules(rules):
    profile = load_profiles()["claude-code"]
    launch = Launch()
    launch.add(profile.options.user_rules if rules else None, data=rules)
    add_provider(launch, profile, {}, {}, PROXY)
    settings = json.loads(launch.argv[-1].removeprefix("--settings="))
    assert settings["env"].items() >= {"ANTHROPIC_BASE_URL": PROXY, "CLAUDE_CODE_USE_BEDROCK": ""}.items()
    assert settings.get("permissions") == rules
    assert "PermissionRequest" in settings["hooks"]


def test_header_values_stay_off_the_command_line():
    launch = Launch()
    env = {"OPENAI_API_KEY": "a", "OAH_PROVIDER_HEADERS": "X-Key: hidden:1\r\n\r\n"}
    add_provider(launch, load_profiles()["codex"], {}, env, None)
    assert "hidden" not in str(launch.argv)
    assert list(launch.env.values()) == ["hidden:1"]


@pytest.mark.parametrize("name", ["OAH_PROVIDER_HEADERS", "OAH_PROVIDER_QUERY"])
def test_malformed_request_option_is_refused(name):
    with pytest.raises(AgentError, match=f"invalid {name}"):
        add_provider(Launch(), load_profiles()["codex"], {}, {"OPENAI_API_KEY": "a", name: "word"}, None)


def test_command_and_worker_know_the_same_kinds(tmp_path):
    assert find_profile(tmp_path, "claude-code-acp").proxy == load_profiles()["claude-code-acp"].proxy
