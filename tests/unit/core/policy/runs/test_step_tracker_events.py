"""Test the events, timeouts and shortened data of steps."""

from datetime import timedelta

import pytest

from oah.core.model.runs.step import StepKind, StepOutcome, StepReport
from oah.core.model.runs.timeout import TimeoutReason
from oah.core.policy.runs.step_tracker import MAX_VALUE_CHARACTERS, StepTracker


def test_each_step_gets_one_start_and_one_end():
    steps, end = StepTracker(), StepReport("x", StepKind.TOOL, "Bash", StepOutcome.DENIED)
    assert [(each.call_id, each.outcome) for each in steps.report(end, 0)] == [("1", None), ("1", "denied")]
    assert steps.report(end, 0) == steps.report(StepReport("x", StepKind.TOOL), 0) == steps.end_turn() == []
    assert steps.report(end, 0)[0].call_id == "2"


@pytest.mark.parametrize(
    ("kind", "reason"), [(StepKind.TOOL, TimeoutReason.STEP), (StepKind.MODEL, TimeoutReason.MODEL)]
)
def test_step_timeout_excludes_the_wait_for_an_answer(kind, reason):
    steps, limit = StepTracker(), timedelta(seconds=10)
    steps.report(StepReport("slow", kind), 0)
    steps.restart_timers(100)
    steps.report(StepReport("other", StepKind.TOOL), 105)
    assert (steps.overdue(limit, 109), steps.overdue(None, 999), steps.overdue(limit, 110)) == (None, None, reason)
    assert [each.outcome for each in steps.end_turn()] == ["timed_out", "abandoned"]


def test_long_step_data_is_shortened_and_marked():
    (start,) = StepTracker().report(StepReport("x", StepKind.TOOL, data={"input": {"a": 1}, "output": "x" * 9999}), 0)
    assert start.data == {"input": {"a": 1}, "output": "x" * MAX_VALUE_CHARACTERS, "truncated": True}
