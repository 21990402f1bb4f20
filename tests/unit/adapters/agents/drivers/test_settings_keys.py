"""A key in the program's own settings neither replaces nor accompanies the proxy's placeholder."""

import json
import os
from dataclasses import replace

import pytest

from oah.adapters.agents.drivers.settings_keys import isolate_from_settings
from oah.adapters.agents.profiles import load_profiles
from oah.core.dialogue.launch import Launch
from tests.support.agents.agent_specs import build_spec, open_files

ISOLATED = {"CLAUDE_CODE_PROVIDER_MANAGED_BY_HOST": "1"}
TOKEN = {"ANTHROPIC_AUTH_TOKEN": "project"}
LOCAL = ".claude/settings.local.json"


@pytest.fixture(scope="module")
def profiles():
    return load_profiles()


@pytest.fixture
def plan(tmp_path, profiles):
    (tmp_path / ".claude").mkdir()
    (tmp_path / "own").mkdir()

    def plan(agent="claude-code-acp", *, proxy_url="http://127.0.0.1:1", **env):
        launch = Launch()
        env |= {"ANTHROPIC_API_KEY": "a", "CLAUDE_CONFIG_DIR": str(tmp_path / "own")}
        spec = replace(build_spec(tmp_path), env=env, proxy_url=proxy_url)
        isolate_from_settings(launch, profiles[agent], open_files(spec))
        return launch

    return plan


@pytest.mark.parametrize("agent", ["claude-code-acp", "claude-code", "claude-code-headless"])
@pytest.mark.parametrize("name", [LOCAL, ".claude/settings.json", "own/settings.json"])
def test_settings_with_a_key_are_ignored_only_with_the_proxy(tmp_path, plan, agent, name):
    (tmp_path / name).write_text(json.dumps({"env": TOKEN}))
    assert plan(agent) == Launch(env=ISOLATED)
    assert plan(agent, proxy_url=None) == Launch()


@pytest.mark.parametrize("text", ['{"env": {"ANTHROPIC_MODEL": "own"}}', "", "{", "[]", '{"env": 1}'])
def test_settings_without_a_key_still_apply(tmp_path, plan, text):
    (tmp_path / LOCAL).write_text(text)
    assert plan() == Launch()


def test_model_that_the_session_lacks_is_reported(tmp_path, plan):
    (tmp_path / LOCAL).write_text(json.dumps({"env": TOKEN | {"ANTHROPIC_MODEL": "own"}}))
    assert "not using ANTHROPIC_MODEL" in plan().warnings[0]
    assert plan(ANTHROPIC_MODEL="own").warnings == []


def test_linked_settings_count_as_they_do_for_the_program(tmp_path, plan):
    (tmp_path / "target").write_text(json.dumps({"env": TOKEN}))
    (tmp_path / LOCAL).symlink_to(tmp_path / "target")
    assert plan() == Launch(env=ISOLATED)


def test_unreadable_settings_are_ignored_with_a_warning(tmp_path, plan):
    os.mkfifo(tmp_path / LOCAL)
    launch = plan()
    assert launch.env == ISOLATED
    assert LOCAL in launch.warnings[0]
