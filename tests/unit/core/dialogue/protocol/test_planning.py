"""When a run starts in plan mode."""

import pytest

from oah.core.dialogue.protocol.planning import Planning, is_planning
from oah.core.policy.sessions.agent_options import child_permissions
from oah.errors import Forbidden


@pytest.mark.parametrize(
    ("latest", "level", "expected"),
    [
        pytest.param(None, "edit", False, id="never entered"),
        pytest.param(Planning("edit", "first"), "edit", True, id="entered by the model"),
        pytest.param(Planning("", "first"), "", True, id="entered without a level"),
        pytest.param(Planning("edit", "first", "second"), "edit", False, id="approved"),
        pytest.param(Planning("edit", "first", "voided"), "edit", True, id="approval rolled back"),
        pytest.param(Planning("edit", "voided"), "edit", False, id="entry rolled back"),
        pytest.param(Planning("ask", "first"), "edit", False, id="new level"),
        pytest.param(None, "plan", True, id="level plan"),
        pytest.param(Planning("plan", "first", "this"), "plan", False, id="approved in this run"),
        pytest.param(Planning("plan", "first", "second"), "plan", True, id="approved in an earlier run"),
        pytest.param(Planning("edit", "first", "this"), "plan", True, id="approved at another level"),
    ],
)
def test_plan_mode_lasts_until_an_approval(latest, level, expected):
    assert is_planning(latest, level, "this", lambda run: run == "voided") == expected


def test_plan_ranks_between_read_only_and_ask():
    assert [child_permissions(each, {"permissions": "plan"}) for each in (None, "read_only")] == ["plan", "read_only"]
    for requested, limit in (("ask", "plan"), ("plan", "read_only")):
        with pytest.raises(Forbidden):
            child_permissions(requested, {"permissions": limit})
