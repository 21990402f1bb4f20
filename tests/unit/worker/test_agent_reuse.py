"""Decide whether a warm agent can serve its session's next run."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from oah.worker.execution.agent_launcher import AgentLauncher
from tests.support.claimer_harness import ClaimerHarness, S, T
from tests.support.worker_doubles import ScriptedStore, WarmAgent, started


@pytest.mark.parametrize(
    ("change", "kind"),
    [({"repository": {"url": "https://git.test/a", "check": "new"}}, "warm"), ({"model": "b"}, "fresh")],
)
def test_new_definition_of_the_repository_does_not_restart_the_agent(change, kind):
    harness = ClaimerHarness(store=ScriptedStore(start=[[started(S, T)]]))
    harness.claim()
    [assignment], warm = harness.slots.working, Mock(take=Mock(return_value=None))
    context = replace(harness.context, agents=Mock(open=lambda spec: WarmAgent()))
    files, providers = Mock(prepare=lambda _: None), Mock(grant=Mock(return_value={}))
    launch = AgentLauncher(context, harness.table, warm, None, files, None, providers)
    warm.take.return_value, _ = launch(assignment, harness.table.get(S, T))
    assignment.started = replace(assignment.started, session=replace(assignment.started.session, options=change))
    assert launch(assignment, harness.table.get(S, T))[1] == kind
