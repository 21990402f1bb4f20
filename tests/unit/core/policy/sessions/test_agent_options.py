"""Test which options and permission levels a session may have."""

import pytest

from oah.core.policy.sessions.agent_options import child_permissions, requested_options, require_support
from oah.errors import Forbidden, InvalidRequest


def test_only_a_permission_level_is_part_of_an_options_name():
    assert set(requested_options({"model": "large", "permissions": "ask"})) == {"model", "permissions=ask"}


def test_unsupported_option_is_refused_with_the_supported_ones():
    with pytest.raises(InvalidRequest, match="model") as refused:
        require_support("shell", {"model": "large"}, {"effort"})
    assert (refused.value.code, "effort" in refused.value.hint) == ("option_unsupported", True)


@pytest.mark.parametrize(("requested", "parent"), [("all", {}), ("ask", {"permissions": "ask"})])
def test_child_may_have_its_parents_level(requested, parent):
    assert child_permissions(requested, parent) == requested


def test_child_cannot_have_a_higher_level():
    with pytest.raises(Forbidden) as refused:
        child_permissions("all", {"permissions": "ask"})
    assert refused.value.code == "child_permissions"
