"""Tests for the cache of workspace answer rules."""

from types import SimpleNamespace

import pytest

from oah.adapters.system.clock import SystemClock
from oah.bootstrap.sessions.auto_answer import CACHE_TTL_SECONDS, WorkspaceRuleCache
from oah.core.policy.runs.auto_answer import Action
from oah.errors import Unavailable


def test_invalid_rules_affect_only_their_own_workspace() -> None:
    workspaces = [
        SimpleNamespace(id=name, recovery_strategy=None, answers=[{"action": "deny", "name": name, "matches": pattern}])
        for name, pattern in (("bad", "("), ("good", "rm"))
    ]
    rules = WorkspaceRuleCache(SimpleNamespace(list_workspaces=lambda: workspaces), SystemClock())
    assert rules("bad") == ()
    assert [rule.name for rule in rules("good")] == ["good"]


def test_outage_keeps_every_rule_that_limits_an_agent() -> None:
    answers = [{"action": action.value, "matches": "rm"} for action in Action]
    readings = [[SimpleNamespace(id="team", recovery_strategy=None, answers=answers)]]

    def list_workspaces():
        if not readings:
            raise Unavailable("the database is down")
        return readings.pop()

    clock = SimpleNamespace(monotonic=iter([0, CACHE_TTL_SECONDS + 1]).__next__)
    rules = WorkspaceRuleCache(SimpleNamespace(list_workspaces=list_workspaces), clock)
    assert [rule.action for rule in rules("team")] == list(Action)
    assert [rule.action for rule in rules("team")] == [Action.ASK, Action.DENY]


def test_workspace_whose_rules_were_never_read_does_not_count_as_having_none() -> None:
    def workspace(name):
        return SimpleNamespace(id=name, recovery_strategy=None, answers=[{"action": "deny", "matches": "rm"}])

    readings = [None, [workspace("old")], [workspace("old"), workspace("new")]]

    def list_workspaces():
        if (found := readings.pop(0)) is None:
            raise Unavailable("the database is down")
        return found

    rules = WorkspaceRuleCache(SimpleNamespace(list_workspaces=list_workspaces), SimpleNamespace(monotonic=lambda: 0))
    with pytest.raises(Unavailable):
        rules("old")
    assert [len(rules(name)) for name in ("old", "new", "old")] == [1, 1, 1]
