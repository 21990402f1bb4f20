"""Tests for the levels at which a program without a tool hook keeps a workspace's patterns."""

import re
from dataclasses import replace

import pytest

from oah.core.dialogue.config.options import OptionsTable
from oah.core.model.runs.question import Choice
from oah.core.policy.runs.auto_answer import Action, AnswerRules, Rule, describe_tool_call
from oah.core.policy.runs.unhooked import UnhookedProgram
from oah.errors import AgentError

RULE = Rule(Action.DENY, "no-rm", pattern=re.compile("rm"))
MODES = {"ask": {"mode": "ask"}, "edit": {"mode": "edit"}}


@pytest.mark.parametrize(
    ("options", "level", "hint"),
    [
        ({"permissions": MODES}, "edit", "set no level, or pass --permissions ask"),
        ({"permissions": MODES, "default_permissions": "edit"}, None, "pass --permissions ask"),
        (
            {"permissions": MODES | {"all": MODES["ask"]}, "default_permissions": "all"},
            "edit",
            "pass --permissions ask, or pass --permissions all",
        ),
        ({"default_permissions": "all"}, None, "it has no level that works"),
    ],
)
def test_refusal_names_the_rule_and_the_levels_that_work(options, level, hint):
    program = UnhookedProgram(OptionsTable.model_validate(options).asking_levels)
    with pytest.raises(AgentError, match="'coder' would skip the workspace's deny rule 'no-rm'") as caught:
        program.require_enforcement("coder", level, AnswerRules(workspace=(RULE,)))
    assert caught.value.hint.startswith(hint)
    for working in program.asking_levels:
        program.require_enforcement("coder", working, AnswerRules(workspace=(RULE,)))


def test_profiles_own_pattern_limits_neither_levels_nor_choices():
    program, rules = UnhookedProgram(()), AnswerRules(profile=(RULE,))
    program.require_enforcement("coder", None, rules)
    question = replace(describe_tool_call("ls"), choices=(Choice("1", "Yes"), Choice("2", "Always"), Choice("3", "No")))
    assert program.limit_choices(question, rules) == question
