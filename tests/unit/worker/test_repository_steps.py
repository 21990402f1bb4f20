"""Give the agent further turns to describe its work or to satisfy a hook, without changing the run's result."""

import contextlib
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from oah.errors import AgentError, LeaseError
from oah.ports.agent import TurnResult, TurnStatus
from oah.worker.execution.repository_steps import RepositorySteps

DONE = TurnResult(status=TurnStatus.COMPLETED, output="Done.", keep_warm=True)


def attempt(*, reads_prompts=True, has_model=True, timeout=None):
    """Return a function that ends a turn, the assignment and its workflow."""
    workflow = Mock(recording_failure=contextlib.nullcontext)
    workflow.descriptions.next_prompt.return_value = "Describe"
    run = Mock(options={"publish": {}}, attempt=1, input="Fix", recovery=None, timeout=timeout, deadline_at=None)
    assignment = Mock(workflow=workflow, held_result=None, follow_up=None, first_reply="", only_publishes=False)
    assignment.configure_mock(started=Mock(run=run), spent=timedelta(0), warnings=(), mask=SimpleNamespace(text=str))
    assignment.configure_mock(source=None, is_lost=lambda: False)
    context = Mock(takes_messages=lambda profile: reads_prompts, has_model=lambda profile: has_model)
    steps = RepositorySteps(context, None, None, None)
    return lambda result: steps.after_turn(assignment, result), assignment, workflow


@pytest.mark.parametrize(("status", "reply"), [(TurnStatus.COMPLETED, "Texts"), (TurnStatus.FAILED, None)])
def test_run_keeps_its_reply_and_publishes_whether_or_not_the_agent_describes(status, reply):
    end_turn, assignment, workflow = attempt()
    assert (end_turn(DONE), assignment.follow_up, workflow.publish.called) == (None, "Describe", False)
    result = end_turn(TurnResult(status=status, output="Texts", error_code=None if reply else "provider_error"))
    assert (result, workflow.publish.call_count) == (TurnResult(status=TurnStatus.COMPLETED, output="Done."), 1)
    workflow.descriptions.accept.assert_called_once_with(reply)


def test_run_that_is_cancelled_while_the_agent_describes_publishes_nothing():
    end_turn, _, workflow = attempt()
    end_turn(DONE)
    result = end_turn(TurnResult(status=TurnStatus.CANCELLED))
    assert (result.status, result.output, workflow.publish.called) == (TurnStatus.CANCELLED, "Done.", False)


def test_attempt_that_loses_its_lease_while_the_agent_describes_leaves_the_files_alone():
    end_turn, assignment, workflow = attempt()
    end_turn(DONE)
    assignment.is_lost = lambda: True
    with pytest.raises(LeaseError):
        end_turn(TurnResult(status=TurnStatus.FAILED))
    assert not workflow.descriptions.accept.called


@pytest.mark.parametrize(
    "conditions", [{"reads_prompts": False}, {"has_model": False}, {"timeout": timedelta(seconds=59)}]
)
def test_script_agent_and_run_without_time_publish_at_once(conditions):
    end_turn, _, workflow = attempt(**conditions)
    assert (end_turn(DONE), workflow.publish.call_count) == (DONE, 1)


def test_refusing_hook_gives_fix_turns_until_none_is_left():
    end_turn, assignment, workflow = attempt()
    workflow.descriptions.next_prompt.return_value = None
    workflow.publish.side_effect = AgentError("line too long", code="hook_failed")
    workflow.take_fix_turn.side_effect = [True, False]
    assert (end_turn(DONE), "line too long" in assignment.follow_up) == (None, True)
    result = end_turn(TurnResult(status=TurnStatus.COMPLETED, output="Fixed."))
    assert (result.error_code, result.output) == ("hook_failed", "Done.\n\nFixed.")
