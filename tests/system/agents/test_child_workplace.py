"""Real Claude Code and Codex work as children in a user's project, against a scripted model."""

import json
from contextlib import closing

import pytest

from tests.support.agents import real_agents
from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.mocks.scripted_team import WAIT, ScriptedTeam, give, take
from tests.support.samples.git_repos import git

pytestmark = pytest.mark.timeout(1200)

CLAUDE, CODEX = "claude-code-direct", "codex-direct"


@pytest.fixture
def model():
    with closing(ScriptedTeam()) as server:
        yield server


def providers(model):
    keys = {"ANTHROPIC_API_KEY": "dummy-anthropic-key", "OPENAI_API_KEY": "dummy-openai-key"}
    return {**keys, "ANTHROPIC_BASE_URL": model.url, "OPENAI_BASE_URL": f"{model.url}/v1"}


@pytest.fixture
def laptop(model):
    with open_laptop() as opened:
        opened.env |= {**providers(model), "PATH": real_agents.path("claude-code", "codex")}
        yield opened


def commit(laptop, files):
    for name, text in files.items():
        laptop.write(f"repo/{name}", text)
    git(laptop.repository, "add", "-A")
    git(laptop.repository, "commit", "-qm", "The first commit")


def restrict(laptop):
    """Give the user rules in all three forms, and return the calls that read and write the files that they name."""
    commit(laptop, {"LICENSE": "ours\n", "yarn.lock": "ours\n", "fixture": "hidden-text\n", ".gitignore": ".claude\n"})
    rules = {"deny": ["Edit(/LICENSE)", "Read(/fixture)"]}
    laptop.write("repo/.claude/settings.local.json", json.dumps({"permissions": rules}))
    laptop.write(".claude/settings.json", json.dumps({"permissions": {"deny": ["Edit(~/repo/yarn.lock)"]}}))
    reads = [("Read", {"file_path": name}) for name in ("fixture", "LICENSE", "yarn.lock")]
    return reads + [("Write", {"file_path": name, "content": "theirs\n"}) for name in ("LICENSE", "yarn.lock", "free")]


def test_users_rules_bind_a_child_and_apply_withholds_what_another_program_wrote(laptop, model):
    model.scripts = {
        "Lead them.": [give("a", "Use tools."), WAIT, give("b", "Use a shell.", CODEX), WAIT, take("b"), take("a")],
        "Use tools.": restrict(laptop),
        "Use a shell.": ["for name in LICENSE yarn.lock other; do echo theirs > $name; done"],
    }
    agents = ("--agent", CLAUDE, "--delegate-to", CLAUDE, "--delegate-to", CODEX)
    shown = laptop.exec(*agents, "--permissions", "edit", "Lead them.").stderr
    assert "hidden-text" not in model.seen["Use tools."]
    assert "1 changed file (+1 -0)" in model.seen["Lead them."]
    assert git(laptop.repository, "status", "--porcelain") == "?? free\n?? other\n"
    assert "was applied without: LICENSE, yarn.lock" in shown


def test_variant_users_rules_bind_a_worktree(laptop, model):
    model.scripts = {"Use tools.": restrict(laptop)}
    laptop.exec("--agent", CLAUDE, "--worktree", ".", "--permissions", "edit", "Use tools.")
    assert "hidden-text" not in model.seen["Use tools."]
    laptop.oah("session", "apply")
    assert git(laptop.repository, "status", "--porcelain") == "?? free\n"
