"""Which variables a repository may give its agent, and how those of a setup are recorded."""

import shlex

import pytest

from oah.adapters.agents.profiles import load_profiles
from oah.core.dialogue.config.profile import build_provider_rules
from oah.core.policy.repositories import variables


@pytest.mark.parametrize(
    ("profile", "name", "session", "is_forbidden"),
    [
        ("claude-code-acp", "ANTHROPIC_CUSTOM_HEADERS", {}, True),
        ("claude-code-acp", "CLAUDE_ENV_FILE", {}, True),
        ("claude-code-acp", "AWS_REGION", {}, False),
        ("claude-code-acp", "AWS_REGION", {"CLAUDE_CODE_USE_BEDROCK": "1"}, True),
        ("claude-code-acp", "PATH", {}, False),
        ("codex-acp", "CODEX_CONFIG", {}, True),
        ("codex-acp", "INITIAL_AGENT_MODE", {}, True),
        ("codex-acp", "A=1; B", {}, True),
    ],
)
def test_repository_cannot_set_the_agents_own_variables(profile, name, session, is_forbidden):
    assert variables.is_forbidden(name, build_provider_rules(load_profiles()[profile]), session) == is_forbidden


def test_exports_follow_the_paths_and_secrets_of_another_session():
    before = {"PATH": "/usr/bin", "KEY": "password", "SAME": "1"}
    after = before | {"PATH": "/work/one/bin:/usr/bin", "URL": "a:password@b", "PRICE": "$KEY", "OLDPWD": "/"}
    templates = variables.record_exports(before, after, {"/work/one": "TOP", "password": "KEY"})
    values = variables.expand(templates, {"PATH": "/bin", "KEY": "rotated", "TOP": "/two"})
    assert values == {"PATH": "/two/bin:/bin", "URL": "a:rotated@b", "PRICE": "$KEY"}


def test_template_uses_earlier_variables_and_reports_unknown_ones():
    templates = {"A": "$HOME/a", "B": "${A}:$$C:$C"}
    assert variables.expand(templates, {"HOME": "/h"}) == {"A": "/h/a", "B": "/h/a:$C:$C"}
    assert variables.list_unknown_references(templates, {"HOME": "/h"}) == [("B", "C")]


@pytest.mark.parametrize(("name", "is_forbidden"), [("OAH_TOKEN", True), ("https_proxy", True), ("MODEL_KEY", False)])
def test_agent_without_a_provider_protects_only_the_reserved_variables(name, is_forbidden):
    assert variables.is_forbidden(name, None, {}) == is_forbidden


@pytest.mark.parametrize(
    ("value", "own", "template"),
    [
        ("x-sixsix-x", {"sixsix": "KEY"}, "x-${KEY}-x"),
        ("x-short-x", {"short": "KEY"}, "x-short-x"),
        ("short", {"short": "KEY"}, "${KEY}"),
        ("", {"": "KEY"}, ""),
        ("/work/one/home/bin", {"/work/one": "TOP", "/work/one/home": "HOME"}, "${HOME}/bin"),
        ("earlier and more", {}, "earlier and more"),
    ],
)
def test_export_refers_to_the_longest_text_that_cannot_be_there_by_chance(value, own, template):
    assert variables.record_exports({"A": "earlier"}, {"A": value}, own) == {"A": template}


def test_new_search_path_is_recorded_as_it_is():
    assert variables.record_exports({}, {"GOPATH": "/go"}, {}) == {"GOPATH": "/go"}


def test_script_sets_each_value_literally():
    script = variables.format_exports({"A": "it's $(date)", "B": ""})
    assert [shlex.split(each) for each in script.splitlines()] == [["export", "A=it's $(date)"], ["export", "B="]]
