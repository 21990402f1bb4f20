"""Choose a session's agent, pool and permissions."""

from dataclasses import replace

import pytest

from oah.core.model.sessions.user_configuration import OwnPermissions
from oah.core.policy.runs.auto_answer import Action, AnswerRules, Rule
from oah.core.policy.sessions.agent_choice import choose_agent, list_awaited
from oah.core.policy.sessions.agent_options import child_permissions, requested_options, require_support
from oah.core.policy.sessions.exec_pools import RANDOM_BYTES, is_exec_pool, name_exec_pool
from oah.core.policy.sessions.own_permissions import find_obstacle, is_users_run
from oah.errors import Forbidden, InvalidRequest
from tests.support.mocks.worker_doubles import started

STARTED = started("ses_1", "a")
SESSION = replace(STARTED.session, options={"permissions": "ask"})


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


def test_only_a_generated_name_is_a_pool_of_exec():
    pool = name_exec_pool(bytes(range(RANDOM_BYTES)))
    assert [is_exec_pool(each) for each in (pool, "private-gpu", f"{pool}0", pool[:-1])] == [True, False, False, False]


@pytest.mark.parametrize(
    ("actor", "options", "expected"),
    [
        ("key:own", {"permissions": "ask", "own_permissions": True}, True),
        ("schedule:a", {"permissions": "ask", "own_permissions": True}, False),
        ("key:own", {"permissions": "plan", "own_permissions": True}, False),
        ("key:own", {"permissions": "ask"}, False),
    ],
)
def test_own_settings_decide_only_for_the_users_run_at_the_stored_level(actor, options, expected):
    session = replace(SESSION, options=options)
    assert is_users_run(OwnPermissions(actor="key:own"), session, replace(STARTED.run, actor=actor)) is expected


@pytest.mark.parametrize(
    ("rules", "runs_as_user", "unsettled", "obstacle"),
    [
        (AnswerRules(workspace=(Rule(Action.ALLOW, "a"),)), True, 0, None),
        (AnswerRules(), False, 0, "clean environment"),
        (AnswerRules(workspace=(Rule(Action.DENY, "a"),)), True, 0, "deny rules"),
        (AnswerRules(profile=(Rule(Action.DENY, "a"),)), True, 0, "deny rules"),
        (AnswerRules(), True, 1, "messages"),
    ],
)
def test_obstacles_to_own_settings(rules, runs_as_user, unsettled, obstacle):
    found = find_obstacle(replace(SESSION, unsettled=unsettled), rules, runs_as_user=runs_as_user)
    assert found is None if obstacle is None else obstacle in found
