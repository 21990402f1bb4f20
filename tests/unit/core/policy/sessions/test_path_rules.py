"""OAH's matcher covers every path that Claude Code refuses. `tests/system/agents` gives it the same table."""

import json

import pytest

from oah.core.dialogue.user_settings import parse_json_settings
from oah.core.policy.delegation.merges import EditLimits
from oah.core.policy.sessions.path_rules import restricts_editing
from tests.support.samples.deny_rules import CASES


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.rules)
def test_matcher_agrees_with_claude_code_except_where_it_is_stricter(case):
    text = json.dumps({"permissions": {"deny": case.rules.split()}})
    rules = parse_json_settings(text, source="settings.json", home="/home", root="/shop", endpoint="").deny
    covered = [path for path in case.paths if restricts_editing(rules, f"/shop/{path}", cwd="/shop")]
    assert covered == f"{case.refused} {case.stricter}".split()


def test_exception_does_not_lift_a_rule_of_another_file():
    limits = EditLimits(top="/shop", cwd="/shop", rules=[["Read(.env.*)"], ["Read(!.env.example)"]])
    assert limits.forbids(".env.example")
