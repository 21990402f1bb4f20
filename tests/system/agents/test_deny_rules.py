"""The table of deny rules describes the real Claude Code. A unit test gives the same table to OAH's matcher."""

import json
import subprocess
from contextlib import closing

import pytest

from tests.support.agents import real_agents
from tests.support.mocks.scripted_team import ScriptedTeam
from tests.support.samples.deny_rules import CASES

pytestmark = pytest.mark.timeout(600)


def test_claude_code_refuses_exactly_the_paths_of_the_table(tmp_path):
    project, home = tmp_path / "project", tmp_path / "home"
    (project / ".claude").mkdir(parents=True)
    home.mkdir()
    rules = [rule for case in CASES for rule in case.rules.split()]
    (project / ".claude/settings.json").write_text(json.dumps({"permissions": {"deny": rules}}))
    paths = [path for case in CASES for path in case.paths]
    with closing(ScriptedTeam()) as model:
        model.scripts = {
            "Write them.": [("Write", {"file_path": f"{project}/{each}", "content": ""}) for each in paths]
        }
        env = {**real_agents.environment("claude-code-direct", model.url, home), "HOME": str(home)}
        env["CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC"] = "1"
        command = ["claude", "--print", "--permission-mode", "acceptEdits", "--tools", "Write", "--", "Write them."]
        subprocess.run(command, cwd=project, env=env, stdin=subprocess.DEVNULL, check=True)
    refused = {each for each in paths if not (project / each).is_file()}
    expected = {path for case in CASES for path in case.refused.split()}
    assert not refused ^ expected, f"also refused: {sorted(refused - expected)}; written: {sorted(expected - refused)}"
