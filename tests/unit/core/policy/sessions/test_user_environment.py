"""Read the variables that a user wants every local agent to get."""

import pytest

from oah.core.policy.sessions.user_environment import is_credential, parse_names


@pytest.mark.parametrize(
    ("text", "names", "invalid"),
    [
        ("A,B C\n\nD", ["A", "B", "C", "D"], []),
        ("A # one # two\n# B", ["A"], []),
        ("A\nB=value C\nD", ["A", "D"], [2]),
    ],
)
def test_line_lists_names_or_is_reported_by_its_number(text, names, invalid):
    assert parse_names(text) == (names, invalid)


@pytest.mark.parametrize(
    ("name", "value", "expected"), [("A_TOKEN", "x", True), ("A_TOKEN", "", False), ("A_TOKEN_FILE", "/x", False)]
)
def test_empty_value_or_a_location_is_not_a_credential(name, value, expected):
    assert is_credential(name, value) is expected
