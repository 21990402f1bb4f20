"""The rules for a copy of the user's files, and for the change that comes back from it."""

import pytest
import re2

from oah.core.dialogue.apply_request import find_child_to_apply, list_edits
from oah.core.model.storage.home import Worktree
from oah.core.parsing.patch import split_patch
from oah.core.policy.delegation.merges import EditLimits
from oah.core.policy.runs.auto_answer import Action, AnswerRules, Rule, describe_tool_call
from oah.core.policy.sessions.path_rules import Original, anchor_in_copy, find_original
from tests.support.samples.breakers import session_value


@pytest.mark.parametrize(
    ("rule", "directory", "added"),
    [
        ("Edit(//u/shop/LICENSE)", "", ["Edit(//copy/LICENSE)"]),
        ("Read(//u/*/test/*.json)", "", ["Read(//copy/test/*.json)"]),
        ("Edit(//u/**/shop/a)", "", ["Edit(//copy/**/shop/a)", "Edit(//copy/a)"]),
        ("Edit(//u/shop)", "", ["Edit(//copy/**)"]),
        ("Edit(//u/shopping/a)", "", []),
        ("Edit(./a)", "", []),
        ("Bash(//u/shop/a)", "", []),
        ("Edit", "web", []),
        ("Edit(//u/shop/yarn.lock)", "web", ["Edit(//copy/yarn.lock)"]),
        ("Edit(./src/a)", "web", ["Edit(//copy/web/src/a)"]),
        ("Edit(../db/**)", "web", ["Edit(//copy/db/**)"]),
    ],
)
@pytest.mark.parametrize("kind", ["deny", "ask"])
def test_rule_follows_its_files_into_a_copy(kind, rule, directory, added):
    original = Original(f"/u/shop/{directory}", directory)
    assert anchor_in_copy({kind: [rule], "other": 1}, original, "/copy") == {kind: [rule, *added], "other": 1}


def test_children_worktrees_and_their_forks_have_an_original():
    lead, fork = session_value("ses_1", cwd="/u/shop/web"), session_value("ses_3")
    child = session_value("ses_2", options={"delegated": {"files": {"directory": "web"}}})
    worktree = session_value("ses_4", worktree=Worktree(repo="/u/shop"))
    assert find_original([child, lead]) == find_original([fork, child, lead]) == Original("/u/shop/web", "web")
    assert find_original([worktree]) == find_original([fork, worktree]) == Original("/u/shop")
    assert find_original([lead]) is find_original([fork]) is None


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("web/app.py", False),
        ("web/CLAUDE.md", False),
        ("web/.claude/settings.json", True),
        ("web/.mcp.json", True),
        ("website/app.py", True),
        ("web/Agentfile", True),
    ],
)
def test_settings_and_files_outside_the_directory_need_all_permissions(path, expected):
    place = {
        "top": "/shop",
        "directory": "web",
        "cwd": "/shop/web",
        "agent_files": (".claude", "CLAUDE.md", "Agentfile"),
    }
    assert EditLimits(**place).forbids(path) == expected
    assert not EditLimits(**place, has_all_permissions=True).forbids(path)


@pytest.mark.parametrize(
    ("rule", "forbidden"),
    [
        ("Edit(//shop/LICENSE)", "LICENSE"),
        ("Write(//shop/license)", "LICENSE"),
        ("Read(./db/**)", "db/a.sql web/db/b"),
        ("Edit(db/)", "db/a.sql web/db/b"),
        ("Edit(*.sql)", "db/a.sql"),
        ("Edit(//shop/*/b)", ""),
        ("Edit(//**/b)", "web/db/b"),
        pytest.param(f"Edit(/{'/**' * 2000}/b)", "web/db/b", id="many-stars"),
        ("Edit", "LICENSE db/a.sql web/db/b"),
        ("Edit(/LICENSE)", ""),
        ("Grep(//shop/LICENSE)", ""),
        ("Bash(LICENSE)", ""),
    ],
)
def test_rules_bind_a_lead_with_all_permissions(rule, forbidden):
    limits = EditLimits(top="/shop", cwd="/shop", has_all_permissions=True, rules=[[rule]])
    assert list(filter(limits.forbids, ("LICENSE", "db/a.sql", "web/db/b"))) == forbidden.split()


@pytest.mark.parametrize("is_unasked", [False, True])
@pytest.mark.parametrize("action", Action)
def test_workspace_pattern_withholds_a_file_unless_it_allows_it_or_apply_has_asked(action, is_unasked):
    others = Rule(Action.ASK, "others", names=("permission",))
    answers = AnswerRules(workspace=(Rule(action, "locks", pattern=re2.compile(r"\.lock$")), others))
    limits = EditLimits(top="/shop", cwd="/shop", has_all_permissions=True, answers=answers, is_unasked=is_unasked)
    is_withheld = {Action.ALLOW: False, Action.ASK: is_unasked, Action.DENY: True}[action]
    assert (limits.forbids("yarn.lock"), limits.forbids("app")) == (is_withheld, False)


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ('mcp__oah__apply\n{"name": "docs"}', "docs"),
        ('mcp.oah.apply\n{"server": "oah", "tool": "apply", "arguments": {"name": "docs"}}', "docs"),
        ('mcp.oah.stop\n{"server": "oah", "tool": "stop", "arguments": {"name": "docs"}}', None),
        ('mcp__other__apply\n{"name": "docs"}', None),
        ("mcp__oah__apply\n[", None),
    ],
)
def test_only_a_question_about_apply_names_a_child(text, name):
    assert find_child_to_apply(describe_tool_call(f"Allow this tool call (other)?\n{text}")) == name


def test_question_shows_each_file_or_else_its_size():
    patch = b"diff --git a/a b/a\nold mode 100644\nnew mode 100755\n@@ -1,2 +1,2 @@\n same\n-old\n+new\n"
    patch += b"diff --git a/b b/b\n@@ -0,0 +1 @@\n+" + b"x" * 200_000 + b"\n"
    assert list_edits(split_patch(patch)) == (
        {"path": "a", "old": "same\nold\n", "new": "[made executable]\nsame\nnew\n"},
        {"path": "b", "old": "", "new": "[too long to show: +1 -0]\n"},
    )
