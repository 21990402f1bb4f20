"""Which workspaces a worker's excess of waiting runs holds back."""

import pytest

from oah.core.model.runs.run import ReadyClass
from oah.core.policy.fleet.waiting_charges import compute_charges, limit_claim

ALL, CHILDREN = set(ReadyClass), {ReadyClass.RESUME, ReadyClass.SUBAGENT}


@pytest.mark.parametrize(
    ("waiting", "charges"),
    [
        ({}, {}),
        ({"a": 8}, {}),
        ({"a": 11}, {"a": 3}),
        ({"a": 11, "b": 2}, {"a": 5}),
        ({"a": 5, "b": 4}, {"a": 1}),
        ({"a": 5, "b": 5, "c": 1}, {"a": 3, "b": 3}),
        ({"a": 12, "b": 9, "c": 1}, {"a": 14, "b": 2}),
    ],
)
def test_largest_user_bears_the_excess(waiting, charges):
    assert compute_charges(waiting, 8) == charges


@pytest.mark.parametrize(
    ("charge", "has_parent", "weight", "reserve", "sessions", "classes"),
    [
        (1, False, 1, 0, 3, ALL),
        (1, False, 1, 1, 2, ALL),
        (1, False, 2, 0, 1, ALL),
        (2, False, 2, 1, 1, ALL),
        (3, False, 1, 1, 1, CHILDREN),
        (3, True, 1, 1, 4, CHILDREN),
        (3, False, 2, 0, 2, set()),
        (4, False, 1, 0, 4, set()),
        (9, True, 4, 0, 1, CHILDREN),
    ],
)
def test_claim_gives_a_workspace_only_its_room(charge, has_parent, weight, reserve, sessions, classes):
    limit = limit_claim({"a": charge}, {"a"} if has_parent else {"b"}, idle=4, weight=weight, reserve=reserve)
    assert (limit.sessions, ALL - {each for _, each, _ in limit.barred}) == (sessions, classes)
    assert {workspace for workspace, _, _ in limit.barred} <= {"a"}
