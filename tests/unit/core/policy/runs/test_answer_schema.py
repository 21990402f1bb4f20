"""Answer rules as people write them."""

import re

import pytest

from oah.core.policy.runs.answer_schema import normalize_answer_rule, parse_answer_rules
from oah.core.policy.runs.auto_answer import Action, Rule
from oah.errors import InvalidRequest

ALLOW = {"action": "allow", "kinds": ["trust"]}


def parse(*tables):
    return parse_answer_rules(tables, re.compile, source="shop")


def test_rule_without_a_name_is_named_by_its_position():
    deny = {"action": "deny", "name": "no pushes", "names": ["bash"], "matches": "push", "answer": "3"}
    assert parse(deny, ALLOW) == (
        Rule(Action.DENY, "no pushes", ("bash",), (), re.compile("push"), "3"),
        Rule(Action.ALLOW, "shop 2", (), ("trust",)),
    )
    assert len(parse(*[ALLOW] * 100)) == 100


@pytest.mark.parametrize(
    ("tables", "place"),
    [([ALLOW] * 101, "shop"), ([ALLOW, {"action": "allow"}], "rule 2"), ([ALLOW | {"x": 1}], "rule 1")],
)
def test_invalid_rule_is_refused_with_its_place(tables, place):
    with pytest.raises(InvalidRequest, match=place) as caught:
        parse(*tables)
    assert caught.value.code == "invalid_answers"


@pytest.mark.parametrize(
    ("rule", "expected"),
    [
        (
            {"Action": "Allow", "Kinds": ["Trust", 7], "Name": "Mine"},
            {"action": "allow", "kinds": ["trust", 7], "name": "Mine"},
        ),
        ({"action": 7, "kinds": "Trust"}, {"action": 7, "kinds": "Trust"}),
        ("Allow", "Allow"),
    ],
)
def test_spelling_is_normalized_and_mistakes_are_kept_for_the_error(rule, expected):
    assert normalize_answer_rule(rule) == expected
