"""The agent and the key that the console proposes, with the built-in profiles."""

import pytest

from oah.adapters.agents.profiles import load_profiles
from oah.bootstrap.sessions.agent_needs import collect_agent_needs
from oah.core.policy.sessions.agent_offers import list_offers


@pytest.fixture(scope="module")
def agents():
    needs = collect_agent_needs(load_profiles())
    return {
        name: needs[name] for name in ("shell", "claude-code", "claude-code-acp", "claude-code-direct", "codex-acp")
    }


def test_agent_with_a_stored_key_comes_first(agents):
    offers = list_offers(agents, {}, {"OPENAI_API_KEY", "OPENAI_BASE_URL", "GIT"})
    assert [(each.name, each.proposed, each.secrets, each.missing_key, each.permissions) for each in offers] == [
        ("codex-acp", True, ("OPENAI_API_KEY", "OPENAI_BASE_URL"), None, None),
        ("claude-code-direct", True, (), "ANTHROPIC_API_KEY", None),
        ("claude-code-acp", True, (), "ANTHROPIC_API_KEY", None),
        ("claude-code", True, (), "ANTHROPIC_API_KEY", "ask"),
        ("shell", False, (), None, None),
    ]


@pytest.mark.parametrize("variable", ["ANTHROPIC_AUTH_TOKEN", "CLAUDE_CONFIG_DIR", "CLAUDE_CODE_USE_BEDROCK"])
def test_defaults_with_a_provider_are_left_alone(agents, variable):
    first = list_offers(agents, {"agent": "claude-code", "env": {variable: "1"}}, {"ANTHROPIC_API_KEY"})[0]
    assert (first.name, first.secrets, first.missing_key, first.permissions) == ("claude-code", (), None, None)


def test_fallback_keeps_the_default_permissions(agents):
    assert not any(each.permissions for each in list_offers(agents, {"permissions": "read_only"}, ()))
