"""A program's saved approvals are suspended or withdrawn, and its removed model is reset."""

import json

import pytest

from oah.adapters.agents.drivers.program_memory import override_memory
from oah.adapters.agents.profiles import load_profiles
from oah.core.dialogue.launch import Launch
from oah.core.options import APPROVALS_WITHDRAWN
from tests.support.agents.agent_specs import build_spec, open_files

PROFILES = load_profiles()
LOCAL = {"permissions": {"allow": ["Bash(make)"], "deny": ["Read(/key)"]}, "model": "small"}
IGNORE_LOCAL = "--setting-sources=user,project"


def launch(directory, profile="claude-code-direct", **options):
    files, planned = open_files(build_spec(directory, options=options)), Launch()
    outcome = override_memory(planned, PROFILES[profile], files)
    outcome.save(files)
    return planned, outcome


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


@pytest.mark.parametrize("level", ["read_only", "plan", "ask", "edit", "all"])
def test_only_the_two_lowest_levels_ignore_local_approvals(tmp_path, level):
    local = write(tmp_path / ".claude/settings.local.json", json.dumps(LOCAL))
    planned, outcome = launch(tmp_path, permissions=level)
    kept = outcome.kept_config
    suspended = ([IGNORE_LOCAL], {"deny": ["Read(/key)"]}, {"model": "small"})
    expected = suspended if level in ("read_only", "plan") else ([], {}, {})
    assert (planned.argv, kept.permissions, kept.settings) == expected
    assert json.loads(local.read_text()) == LOCAL


def test_approvals_in_a_worktrees_main_checkout_count(tmp_path):
    write(tmp_path / "main/.claude/settings.local.json", json.dumps(LOCAL))
    write(tmp_path / "copy/.git", f"gitdir: {tmp_path}/main/.git/worktrees/copy\n")
    assert launch(tmp_path / "copy", permissions="read_only")[0].argv == [IGNORE_LOCAL]


def test_withdrawal_happens_once_and_keeps_the_other_settings(tmp_path):
    local = write(tmp_path / ".claude/settings.local.json", json.dumps(LOCAL))
    planned, outcome = launch(tmp_path, **{APPROVALS_WITHDRAWN: "then"})
    assert [outcome.take_warnings() for _ in range(2)] == [["withdrew the saved approvals Bash(make)"], []]
    assert planned.warnings == []
    assert json.loads(local.read_text()) == {"permissions": {"deny": ["Read(/key)"]}, "model": "small"}
    local.write_text(json.dumps(LOCAL))
    assert launch(tmp_path, **{APPROVALS_WITHDRAWN: "then"})[1].take_warnings() == []


def test_saved_rules_are_set_aside_restored_and_withdrawn(tmp_path):
    rules = write(tmp_path / ".codex/rules/default.rules", "allow make\n")
    steps = [{"permissions": "read_only"}, {}, {"permissions": "read_only"}, {APPROVALS_WITHDRAWN: "then"}, {}]
    present = [launch(tmp_path, "codex-direct", **each) and rules.exists() for each in steps]
    assert present == [False, True, False, False, False]


@pytest.mark.parametrize(("settings", "model"), [({}, "default"), ({"model": "small"}, "small")])
def test_model_is_reset_only_after_one_was_named(tmp_path, settings, model):
    write(tmp_path / ".claude/settings.json", json.dumps(settings))
    added = [launch(tmp_path, **each)[0].argv for each in ({}, {"model": "large"}, {}, {})]
    assert added == [[], [], [f"--model={model}"], [f"--model={model}"]]
