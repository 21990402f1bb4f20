"""Nothing that happens in the turn that describes a change keeps a finished run from publishing."""

import contextlib
from dataclasses import replace
from datetime import timedelta
from unittest.mock import Mock

import pytest

from oah.core.dialogue.config.profile import Kind, Profile
from oah.core.model.question import DialogKind, Question
from oah.core.model.result_source import ResultSource
from oah.errors import AgentError
from oah.ports.agent import TurnResult, TurnStatus
from oah.worker.execution.executor import AttemptExecutor
from oah.worker.execution.hooks import HookRunner
from oah.worker.execution.repository_steps import RunStopped, _AttemptTools
from oah.worker.execution.turn_control import WorkerTurnControl
from tests.support.claimer_harness import ClaimerHarness, S, T
from tests.support.worker_components import build
from tests.support.worker_doubles import ScriptedStore, WarmAgent, started

DONE = TurnResult(status=TurnStatus.COMPLETED, output="Done.", keep_warm=True, source=ResultSource.ACP)
EXITED = replace(DONE, keep_warm=False, tree_empty=True, recording="of the work")
TEXTS = replace(DONE, output="Texts", source=ResultSource.SCREEN, recording="of the description")


class Agent(WarmAgent):
    def __init__(self, *results):
        super().__init__()
        self.results, self.requests = list(results), []

    def run_turn(self, request, control):
        self.requests.append(request)
        result = self.results.pop(0)
        self.warm = not result.tree_empty
        return result

    def resume(self, request, answer, control):
        assert answer is None and control.cancel_requested()
        return TurnResult(status=TurnStatus.CANCELLED, keep_warm=True)

    def finish_attempt(self):
        return None


def claim(agent, **fields):
    start = started(S, T)
    start = replace(start, session=replace(start.session, title="Topic"))
    start = replace(start, run=replace(start.run, options={"publish": {}}, **fields))
    harness = ClaimerHarness(agent, store=ScriptedStore(start=[[start]]))
    harness.claim()
    return harness, *harness.slots.working


def publish(agent, launch=None, **fields):
    """Execute a run that publishes, and return its settlement."""
    harness, assignment = claim(agent, **fields)
    workflow = assignment.workflow = Mock(recording_failure=contextlib.nullcontext, check=None, publication=None)
    workflow.descriptions.next_prompt.return_value = "Describe"
    context, settler = replace(harness.context, has_model=lambda _: True, agents=Mock(open=launch)), Mock()
    hooks = build(HookRunner, context)
    build(AttemptExecutor, context, harness.table, harness.parked, settler, hooks=hooks)(assignment)
    settlement = settler.queue_results.call_args.args[0].settlement
    outcome = settlement.outcome
    assert (outcome.status, outcome.output, outcome.report.source) == ("completed", "Done.", ResultSource.ACP)
    assert workflow.publish.call_count == 1
    return settlement


def test_question_ends_the_turn_instead_of_waiting():
    question = Question(name="permission", kind=DialogKind.PERMISSION, text="git log")
    settlement = publish(Agent(DONE, TurnResult(status=TurnStatus.WAITING, question=question)))
    assert "asked for an approval" in settlement.outcome.report.warnings[0]


@pytest.mark.parametrize(("timeout", "minutes"), [(None, 3), (timedelta(minutes=2), 1)])
def test_turn_has_its_own_time_limit(timeout, minutes):
    agent = Agent(DONE, TurnResult(status=TurnStatus.TIMED_OUT, tree_empty=True))
    assert "took too long" in publish(agent, timeout=timeout).outcome.report.warnings[0]
    assert agent.requests[1].timeout == timedelta(minutes=minutes)


def test_agent_that_cannot_start_again_costs_only_the_description():
    settlement = publish(Agent(EXITED), Mock(side_effect=AgentError("the limit is reached", code="token_limit")))
    assert "the limit is reached" in settlement.outcome.report.warnings[0]


def test_agent_that_starts_again_keeps_the_recording_of_its_work():
    launch = Mock(return_value=Agent(TEXTS))
    assert publish(Agent(EXITED), launch).outcome.recording_blob == "of the work"
    assert launch.call_args.args[0].attempt == 0


def test_agent_that_left_a_background_command_is_still_closed():
    agent = Agent(replace(DONE, keep_warm=False), TEXTS)
    assert (publish(agent).keep_owner, agent.closed) == (False, 1)


def test_usage_limit_does_not_cancel_the_push():
    harness, assignment = claim(Agent())
    assignment.requests, entry = Mock(must_interrupt=lambda: True), harness.table.get(S, T)
    control = WorkerTurnControl(entry, assignment, None, 0, lambda: 0, None)
    tools = _AttemptTools(Mock(context=harness.context), None, control, None, None, {})
    tools.raise_if_stopped()
    entry.cancel_requested = True
    with pytest.raises(RunStopped, match="cancelled"):
        tools.raise_if_stopped()


def test_program_without_a_transcript_may_be_a_shell():
    kinds = (Kind.ACP, Kind.SCREEN, Kind.MARKER)
    assert [Profile(name="x", kind=kind, messages=True).has_model for kind in kinds] == [True, False, False]
    assert Profile(name="x", kind=Kind.HEADLESS, tables={"signals": {}}).has_model
