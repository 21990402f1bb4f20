"""Test when a user's own settings may decide a run's permissions."""

from dataclasses import replace

import pytest

from oah.core.model.runs.run import BY_HAND, RunKind
from oah.core.model.sessions.user_configuration import OwnPermissions
from oah.core.policy.runs.auto_answer import Action, AnswerRules, Rule
from oah.core.policy.sessions.own_permissions import find_obstacle, is_users_run
from tests.support.mocks.worker_doubles import started

STARTED = started("ses_1", "a")
SESSION = replace(STARTED.session, options={"permissions": "ask"})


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


@pytest.mark.parametrize(("metadata", "expected"), [({}, False), ({BY_HAND: "key:own"}, True)])
def test_automatic_wake_is_not_the_users_run(metadata, expected):
    session = replace(SESSION, options={"permissions": "ask", "own_permissions": True})
    wake = replace(STARTED.run, actor="key:own", kind=RunKind.WAKE, metadata=metadata)
    assert is_users_run(OwnPermissions(actor="key:own"), session, wake) is expected
