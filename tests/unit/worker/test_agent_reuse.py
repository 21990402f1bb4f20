"""Decide whether a warm agent can serve its session's next run, and report a lost conversation."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from oah.core.policy.caller import CALLER_SECRET, Caller
from oah.errors import AgentError
from oah.ports.agent import RESUME_REFUSED, ResumeInfo, TurnResult, TurnStatus
from oah.runtime.exec_records import ExecRecords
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


@pytest.mark.parametrize(
    ("fields", "linked"),
    [
        ({"home_links": {".codex/config.toml": "/users/config.toml"}}, True),
        ({"home_links": {".codex/auth.json": ""}, "login": {"home_links": {".codex/auth.json": "/users/auth"}}}, False),
    ],
)
def test_proxy_learns_of_linked_settings_before_it_chooses_a_provider(tmp_path, fields, linked):
    harness = ClaimerHarness(store=ScriptedStore(start=[[started(S, T)]]))
    harness.claim()
    [assignment], seen = harness.slots.working, []
    ExecRecords(tmp_path).add(S, "default")
    secrets = {CALLER_SECRET: Caller(session_id=S, **fields).encode()}
    agents = Mock(open=lambda spec: WarmAgent())
    context = replace(harness.context, agents=agents, data_dir=tmp_path, caller_secrets=lambda _: secrets)
    providers = Mock(grant=lambda attempt, *_, **__: seen.append(attempt.links_settings) or {})
    warm, files = Mock(take=Mock(return_value=None)), Mock(prepare=lambda _: None)
    AgentLauncher(context, harness.table, warm, None, files, None, providers)(assignment, harness.table.get(S, T))
    assert seen == [linked]


def launch_with(*openings, position=2, attempt=1):
    """Launch an agent whose starts have these results, and return the launcher and the assignment."""
    harness = ClaimerHarness(store=ScriptedStore(start=[[started(S, T)]]))
    harness.claim()
    [assignment], warm = harness.slots.working, Mock(take=Mock(return_value=None))
    run = replace(assignment.started.run, position=position, attempt=attempt)
    assignment.started = replace(assignment.started, run=run)
    agents = [each if isinstance(each, Exception) else Mock(resume_info=each) for each in openings]
    context = replace(harness.context, agents=Mock(open=Mock(side_effect=agents)))
    files, providers = Mock(prepare=lambda _: None), Mock(grant=Mock(return_value={}))
    launch = AgentLauncher(context, harness.table, warm, None, files, None, providers)
    launch(assignment, harness.table.get(S, T))
    return launch, assignment


def test_refusal_to_resume_gives_one_warning():
    launch, assignment = launch_with(
        AgentError("no", code=RESUME_REFUSED), ResumeInfo(reason="refused", resumable=True)
    )
    [warning] = assignment.warnings
    launch.collect_outcome_fields(assignment, TurnResult(status=TurnStatus.COMPLETED), "fresh")
    assert ("does not remember earlier prompts" in warning, assignment.warnings) == (True, (warning,))


@pytest.mark.parametrize(("kind", "count"), [("resumed", 1), ("warm", 0)])
def test_refusal_during_a_turn_warns_only_the_run_that_started_the_agent(kind, count):
    launch, assignment = launch_with(ResumeInfo(resumable=True))
    assignment.agent.resume_info = ResumeInfo(reason="refused", resumable=True)
    launch.collect_outcome_fields(assignment, TurnResult(status=TurnStatus.COMPLETED), kind)
    assert len(assignment.warnings) == count


@pytest.mark.parametrize(
    ("reason", "position", "attempt", "count"),
    [("no_record", 2, 2, 1), ("transcript_broken", 1, 1, 1), ("no_record", 1, 2, 0), ("first", 2, 1, 0)],
)
def test_new_conversation_warns_only_if_earlier_runs_are_forgotten(reason, position, attempt, count):
    _, assignment = launch_with(ResumeInfo(reason=reason, resumable=True), position=position, attempt=attempt)
    assert len(assignment.warnings) == count
