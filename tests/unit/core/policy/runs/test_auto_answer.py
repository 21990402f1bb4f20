"""Tests for rules that answer agent dialogs automatically."""

import re
import textwrap
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.dialogue.protocol.permissions import PermissionOption, PermissionPrompt
from oah.core.dialogue.tool_calls import ToolCall
from oah.core.dialogue.tool_question import add_commands
from oah.core.model.runs.question import Choice, DialogKind, Question, question_from_dict
from oah.core.policy.runs.answer_schema import parse_answer_rules
from oah.core.policy.runs.auto_answer import (
    ASK_ALWAYS,
    PERMISSION_RULES,
    Action,
    AnswerRules,
    Approve,
    AskUser,
    Deny,
    Rule,
    decide,
    describe_tool_call,
)
from oah.errors import InvalidRequest

YES_NO = (Choice("1", "Yes"), Choice("2", "Yes, and do not ask again"), Choice("3", "No, tell it what to do (esc)"))


def question(text: str = "Bash command\n  ls -la\nDo you want to proceed?", **more: Any) -> Question:
    given = {"name": "permission", "kind": DialogKind.PERMISSION, "choices": YES_NO, **more}
    return Question(text=text, **given)


def rules(*tables: dict[str, Any]) -> tuple[Rule, ...]:
    return parse_answer_rules(tables, re.compile, source="test")


def of(*tables: dict[str, Any], profile: tuple[dict[str, Any], ...] = ()) -> AnswerRules:
    return AnswerRules(workspace=rules(*tables), profile=rules(*profile))


ALLOW_LS: dict[str, Any] = {"action": "allow", "name": "ls", "matches": r"^\s*ls "}
DENY_RM: dict[str, Any] = {"action": "deny", "name": "rm", "matches": r"\brm\b"}
ALLOW_ALL: dict[str, Any] = {"action": "allow", "name": "all", "kinds": ["permission"]}


def test_without_a_rule_a_person_is_asked() -> None:
    assert decide(question(), ASK_ALWAYS) == AskUser()
    assert decide(question("rm -rf /"), of(ALLOW_LS)) == AskUser()


def test_matching_allow_rule_defaults_to_plain_yes() -> None:
    assert decide(question(), of(ALLOW_LS)) == Approve("1", "ls")
    assert decide(question(), of(profile=(ALLOW_LS,))) == Approve("1", "ls")
    assert decide(question(), of({**ALLOW_LS, "answer": "yes, and do not"})) == Approve("2", "ls")


def test_deny_rule_always_takes_precedence() -> None:
    both = question("ls x; rm y")
    assert decide(both, of(ALLOW_ALL, profile=(DENY_RM,))) == Deny("3", "rm")
    assert decide(both, of(DENY_RM, profile=(ALLOW_ALL,))) == Deny("3", "rm")


def test_only_deny_rules_match_across_a_continued_line() -> None:
    push, pattern = question("  git push \\\n    --force origin"), {"name": "force", "matches": "git push --force"}
    assert decide(push, of(ALLOW_ALL, {"action": "deny", **pattern})) == Deny("3", "force")
    assert decide(push, of({"action": "allow", **pattern})) == AskUser()


@pytest.mark.parametrize("prefix", ["", "  ", "$ "])
@pytest.mark.parametrize(
    ("command", "approved"),
    [
        ("ls -la", True),
        ("ls a\n\nls b\n", True),
        ("ls \\\n  -la", True),
        ("ls a\nrm -r b", False),
        ("rm -r b\r\nls a", False),
        ("sh <<END\nls a\nrm b\nEND", False),
    ],
)
def test_allow_pattern_must_match_every_line_of_a_command(command, approved, prefix):
    calls = [ToolCall("1", "Bash", {"command": command}), ToolCall("2", "Bash", {"command": "make\nmake install"})]
    asked = add_commands(question(f"Bash command\n{textwrap.indent(command, prefix)}\nProceed?"), calls)
    rule = {**ALLOW_LS, "matches": r"^[\s$]*ls "}
    assert decide(asked, of(rule)) == (Approve("1", "ls") if approved else AskUser())
    for wording in ("^Bash command$", "^Proceed"):
        assert decide(asked, of({**rule, "matches": wording})) == Approve("1", "ls")


@pytest.mark.parametrize(
    "dialog",
    [
        "Bash command\n{}\nMay I run git status?\nProceed?",
        "Bash command\nRun git status\n{}\nProceed?\n2. Yes, and don't ask again for git status *",
        "Would you like to run this command?\nReason: may I run git status?\n$ {}\n1. Yes",
    ],
)
@pytest.mark.parametrize(("command", "approved"), [("rm -r b", False), ("ls\nrm -r b", False), ("git status", True)])
def test_allow_pattern_ignores_the_description_of_a_command(dialog, command, approved):
    calls = [ToolCall("1", "Bash", {"command": command}), ToolCall("2", "Bash", {"command": "stat"})]
    asked = add_commands(question(dialog.format(command)), calls)
    assert decide(asked, of({**ALLOW_LS, "matches": "git status"})) == (Approve("1", "ls") if approved else AskUser())


@pytest.mark.parametrize("command", ["ls a\nrm -r b", ["bash", "-lc", "ls a\nrm -r b"]])
def test_allow_pattern_does_not_approve_a_longer_command_over_acp(command):
    options = [PermissionOption("y", "allow_once", "Allow"), PermissionOption("n", "reject_once", "Reject")]
    call = {"kind": "execute", "title": "ls a\nrm -r b", "rawInput": {"command": command}}
    assert decide(PermissionPrompt(call, options).question, of(ALLOW_LS)) == AskUser()
    short = "ls a" if isinstance(command, str) else [*command[:2], "ls a"]
    call = {"kind": "execute", "title": "ls a", "rawInput": {"command": short}}
    assert decide(PermissionPrompt(call, options).question, of(ALLOW_LS)) == Approve("1", "ls")


def test_workspace_rules_override_profile_rules() -> None:
    asks = {"action": "ask", "names": ["permission"]}
    assert decide(question(), of(asks, profile=(ALLOW_ALL,))) == AskUser("test 1")
    assert decide(question(), of(ALLOW_ALL, profile=(asks,))) == Approve("1", "all")


@pytest.mark.parametrize(
    "choices",
    [(), (Choice("a", "Maybe"), Choice("b", "Later")), (Choice("1", "Yes"), Choice("2", "yes."))],
    ids=["none", "others", "two"],
)
def test_missing_or_ambiguous_choice_asks_user(choices: tuple[Choice, ...]) -> None:
    assert decide(question(choices=choices), of(ALLOW_ALL)) == AskUser()
    assert decide(question(), of({**ALLOW_ALL, "answer": "certainly"})) == AskUser()


@pytest.mark.parametrize("kind", [DialogKind.LOGIN, DialogKind.FATAL])
def test_blocking_dialog_is_never_auto_answered(kind: DialogKind) -> None:
    assert decide(question(kind=kind), of({"action": "allow", "kinds": [kind.value]})) == AskUser()


def test_unknown_dialog_requires_explicit_rule() -> None:
    unknown = question(name="unknown", kind=DialogKind.QUESTION)
    assert decide(unknown, of({"action": "allow", "kinds": ["question"]})) == AskUser()
    assert decide(unknown, of({"action": "allow", "name": "any", "names": ["unknown"]})) == Approve("1", "any")


def test_patterns_match_single_lines() -> None:
    assert decide(question("say\nls", choices=YES_NO), of({**ALLOW_LS, "matches": r"say\sls"})) == AskUser()


@pytest.mark.parametrize(
    "wrong",
    [
        {},
        {"action": "allow"},
        {"action": "perhaps", "kinds": ["permission"]},
        {"action": "allow", "kinds": ["nonesuch"]},
        {"action": "allow", "kinds": "permission"},
        {"action": "allow", "names": [1]},
        {"action": "allow", "names": ["x"], "more": 1},
        {"action": "allow", "matches": ""},
        {"action": "allow", "matches": "x" * 2_000},
        {"action": "allow", "names": ["x"], "answer": 1},
    ],
)
def test_invalid_rule_is_rejected(wrong: dict[str, Any]) -> None:
    with pytest.raises(InvalidRequest) as caught:
        rules(wrong)
    assert caught.value.code == "invalid_answers"


def test_rules_are_bounded() -> None:
    with pytest.raises(InvalidRequest):
        rules(*[ALLOW_LS] * 101)


@given(st.text(max_size=80), st.lists(st.tuples(st.text(min_size=1, max_size=3), st.text(max_size=20)), max_size=4))
def test_decision_selects_only_offered_choices(text: str, offered: list[tuple[str, str]]) -> None:
    choices = tuple(Choice(key, words) for key, words in offered)
    asked = question(text, choices=choices)
    for action in Action:
        decision = decide(asked, of({"action": action.value, "kinds": ["permission"], "answer": "y"}))
        assert isinstance(decision, AskUser) or decision.choice in {choice.key for choice in choices}
    assert question_from_dict(asked.to_dict()) == asked


def test_rules_defer_incomplete_dialog_to_user() -> None:
    assert decide(question(whole=False), of(ALLOW_ALL)) == AskUser()
    assert decide(question(whole=False), of(DENY_RM, ALLOW_ALL)) == AskUser()
    assert decide(question("ls ", whole=False), of(ALLOW_LS)) == AskUser()
    assert decide(question(whole=False), of({**DENY_RM, "names": ["other"]}, ALLOW_ALL)) == AskUser()


@pytest.mark.parametrize("name", ["mcp-servers", "hooks", "bypass-permissions", "mcp-tool", "plan", "ask-user"])
def test_rule_for_unknown_dialogs_approves_no_named_dialog(name) -> None:
    assert decide(question(name=name), of({"action": "allow", "names": ["unknown"]})) == AskUser()


def test_deny_pattern_sees_a_continued_line_both_whole_and_split() -> None:
    text = "git push \\\n--force"
    for pattern in ("^--force", "push --force"):
        assert decide(question(text), of({"action": "deny", "name": "no", "matches": pattern})) == Deny("3", "no")


def test_ask_pattern_sees_a_continued_line() -> None:
    asks = {"action": "ask", "name": "force", "matches": "push --force"}
    assert decide(question("git push \\\n  --force"), of(asks, ALLOW_ALL)) == AskUser("force")


def test_rule_that_held_a_call_asks_although_the_question_does_not_show_the_match() -> None:
    asks = {"action": "ask", "name": "drops", "matches": "^DROP"}
    held = question('{"sql": "DROP TABLE users"}', rule="drops")
    assert decide(held, of(asks, ALLOW_ALL)) == AskUser("drops")
    assert decide(held, of(ALLOW_ALL, asks)) == Approve("1", "all")
    assert question_from_dict(held.to_dict()) == held


def test_ask_pattern_does_not_open_a_cut_question_that_the_level_denies() -> None:
    limited = AnswerRules(rules({"action": "ask", "matches": "rm"}), PERMISSION_RULES["read_only"])
    assert decide(question("rm -rf /", whole=False), limited) == Deny("3", "permissions=read_only")


def test_call_without_a_dialog_is_decided_like_a_permission_request() -> None:
    assert decide(describe_tool_call("rm -rf /"), of(DENY_RM | {"names": ["permission"]})) == Deny("no", "rm")
    assert decide(describe_tool_call("ls"), of(ALLOW_ALL)) == Approve("yes", "all")


def test_cut_question_is_denied_only_without_a_pattern() -> None:
    cut = question("rm -rf /", whole=False)
    assert decide(cut, of(DENY_RM)) == AskUser()
    assert decide(cut, of(ALLOW_ALL | {"action": "deny"})) == Deny("3", "all")
