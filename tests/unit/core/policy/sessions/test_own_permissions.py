"""When a session has the permission level `own`, and what ends it."""

import pytest

from oah.core.options import OWN_PERMISSIONS
from oah.core.policy.sessions.own_permissions import is_chosen, plan_change, remove_choice
from oah.errors import InvalidRequest

OWN = {"permissions": "ask", OWN_PERMISSIONS: True}


@pytest.mark.parametrize(
    ("options", "expected"), [(OWN, True), ({**OWN, "permissions": "all"}, False), ({"permissions": "ask"}, False)]
)
def test_own_holds_only_beside_its_stored_level(options, expected):
    assert is_chosen(options) is expected


@pytest.mark.parametrize(
    ("changes", "implied"),
    [
        ({"model": "other"}, {}),
        ({"permissions": "ask"}, {OWN_PERMISSIONS: None}),
        ({OWN_PERMISSIONS: False}, {OWN_PERMISSIONS: None}),
        ({OWN_PERMISSIONS: True}, OWN),
        (OWN, OWN),
    ],
)
def test_any_explicit_level_ends_own(changes, implied):
    assert plan_change(changes) == implied


def test_own_cannot_be_combined_with_another_level():
    with pytest.raises(InvalidRequest, match="needs the permissions 'ask'"):
        plan_change({**OWN, "permissions": "all"})


def test_fork_keeps_the_stored_level_without_own():
    assert remove_choice(OWN) == {"permissions": "ask"}
