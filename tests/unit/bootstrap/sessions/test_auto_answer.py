"""Tests for the cache of workspace answer rules."""

from types import SimpleNamespace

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
