"""Tests for the cache of workspace answer rules."""

from types import SimpleNamespace

from oah.adapters.system.clock import SystemClock
from oah.bootstrap.sessions.auto_answer import WorkspaceRuleCache


def test_invalid_rules_affect_only_their_own_workspace() -> None:
    workspaces = [
        SimpleNamespace(id=name, recovery_strategy=None, answers=[{"action": "deny", "name": name, "matches": pattern}])
        for name, pattern in (("bad", "("), ("good", "rm"))
    ]
    rules = WorkspaceRuleCache(SimpleNamespace(list_workspaces=lambda: workspaces), SystemClock())
    assert rules("bad") == ()
    assert [rule.name for rule in rules("good")] == ["good"]
