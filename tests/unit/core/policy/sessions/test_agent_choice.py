"""Test the choice of a session's agent."""

import pytest

from oah.core.policy.sessions.agent_choice import choose_agent, list_awaited
from oah.errors import InvalidRequest


def test_user_without_a_coding_agent_is_offered_the_other_profiles():
    with pytest.raises(InvalidRequest) as refused:
        choose_agent([["direct"]], {"shell", "python"})
    assert refused.value.hint.endswith("python, shell")


@pytest.mark.parametrize(
    ("served", "pending", "awaited"),
    [([], [], []), (["acp"], ["direct"], ["direct"]), (["direct"], ["acp"], []), ([], ["direct", "acp"], ["direct"])],
)
def test_choice_waits_only_for_the_check_of_a_better_profile(served, pending, awaited):
    assert list_awaited([["direct", "acp"]], served, pending) == awaited


@pytest.mark.parametrize(
    ("configured", "recent", "chosen"),
    [
        (["a", "b"], ["shell", "b", "a"], "b"),
        ([], ["a-screen", "b"], "a"),
        (["a"], ["b"], "a"),
        (["a", "b"], ["c", "a"], "a"),
        (["a", "b"], ["shell"], None),
    ],
)
def test_projects_last_program_decides_if_the_keys_do_not(configured, recent, chosen):
    arguments = ([["a", "a-screen"], ["b"], ["c"]], {"a", "a-screen", "b", "c"}, configured, lambda: recent)
    if chosen:
        assert choose_agent(*arguments) == chosen
    else:
        with pytest.raises(InvalidRequest, match="several agents"):
            choose_agent(*arguments)
