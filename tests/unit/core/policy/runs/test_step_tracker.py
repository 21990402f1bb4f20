"""How an attempt's steps are paired, shortened and timed."""

from datetime import timedelta

import pytest

from oah.core.model.runs.step import StepKind, StepOutcome, StepReport
from oah.core.model.runs.timeout import TimeoutReason
from oah.core.policy.runs.step_tracker import MAX_TRACKED_STEPS, StepTracker, select_step_timeout
from tests.support.samples.run_values import run_value

TOOL, MODEL, DONE = StepKind.TOOL, StepKind.MODEL, StepOutcome.COMPLETED
TEN = timedelta(seconds=10)


def step(call_id="a", kind=TOOL, name="Bash", **fields):
    return StepReport(call_id=call_id, kind=kind, name=name, **fields)


def test_each_step_has_one_start_and_one_end_with_an_id_of_the_attempt():
    tracker = StepTracker()
    assert tracker.report(step(name="x" * 300), 1) == [step("1", name="x" * 200)]
    assert tracker.report(step(), 2) == []
    assert tracker.report(step(kind=MODEL, outcome=DONE), 3) == [step("1", outcome=DONE)]
    assert (tracker.report(step(outcome=DONE), 4), tracker.last_report_at) == ([], 4)
    tracker.end_turn()
    assert tracker.report(step(name="", outcome=DONE), 5) == [step("2", name="tool"), step("2", name="", outcome=DONE)]


@pytest.mark.parametrize(
    ("known", "late", "is_stored"),
    [
        ("ship", {"order": 7}, True),
        (None, {"order": 7}, True),
        ({"order": 7}, {"order": 7, "to": ["a"]}, True),
        ({"order": 7}, {"order": 7}, False),
        ({"order": 7, "to": "a" * 3000}, {"order": 7}, False),
        ({"order": 7}, "ship", False),
        ("ship", {}, False),
        ({"command": "make", "cwd": "/"}, {"permissions": "network", "reason": "tests", "cwd": "/"}, False),
    ],
)
def test_repeated_start_is_stored_only_if_it_completes_the_input(known, late, is_stored):
    tracker = StepTracker()
    tracker.report(step(data={"input": known}), 0)
    repeat = step(name="other", data={"input": late})
    assert tracker.report(repeat, 9) == ([step("1", data={"input": late})] if is_stored else [])
    assert tracker.report(repeat, 9) == []
    assert tracker.overdue(TEN, 10) is TimeoutReason.STEP
    assert tracker.report(step(outcome=DONE), 11) == [step("1", outcome=StepOutcome.TIMED_OUT)]
    assert tracker.report(step(data={"input": {"order": 7, "to": ["a"], "late": True}}), 12) == []


def test_steps_beyond_the_limit_are_dropped():
    tracker = StepTracker(_count=MAX_TRACKED_STEPS - 1)
    assert [len(tracker.report(step(name, outcome=DONE), 0)) for name in "ab"] == [2, 0]


@pytest.mark.parametrize(
    ("kind", "timeout", "model_timeout", "now", "expected"),
    [
        (TOOL, TEN, None, 109.9, None),
        (TOOL, TEN, None, 110, TimeoutReason.STEP),
        (TOOL, None, TEN, 999, None),
        (MODEL, TEN, None, 110, TimeoutReason.MODEL),
        (MODEL, TEN, 2 * TEN, 110, None),
        (MODEL, None, TEN, 110, TimeoutReason.MODEL),
    ],
)
def test_open_step_times_out_at_the_limit_of_its_kind(kind, timeout, model_timeout, now, expected):
    tracker = StepTracker()
    tracker.report(step(kind=kind), 100)
    assert tracker.overdue(timeout, now, model_timeout=model_timeout) is expected
    [end] = tracker.report(step(outcome=DONE), now)
    assert end.outcome is (StepOutcome.TIMED_OUT if expected else DONE)


def test_only_the_first_overdue_step_has_timed_out_and_an_answer_restarts_the_timers():
    tracker = StepTracker()
    tracker.report(step("a", data={"input": "make"}), 0)
    tracker.report(step("b"), 0)
    tracker.restart_timers(50)
    assert (tracker.overdue(TEN, 59), tracker.overdue(TEN, 60)) == (None, TimeoutReason.STEP)
    assert tracker.end_turn() == [step("1", outcome=StepOutcome.TIMED_OUT), step("2", outcome=StepOutcome.ABANDONED)]
    assert (tracker.overdue(TEN, 99), tracker.end_turn()) == (None, [])


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        ({"a": "x" * 2000, "b": ("é", TEN), "c": "[" * 200}, {"a": "x" * 2000, "b": ["é", "0:00:10"], "c": "[" * 200}),
        ({"a": "x" * 2001, "b": 1}, {"a": "x" * 2000, "b": 1, "truncated": True}),
        ({"a": ["é" * 1990]}, {"a": ["é" * 1990]}),
        ({"a": [{}] * 99}, {"a": [{}] * 99}),
        ({"a": [{}] * 100}, {"a": str([{}] * 100), "truncated": True}),
        (dict.fromkeys("abcdefgh", 1), dict.fromkeys("abcdefgh", 1)),
        (dict.fromkeys("abcdefghi", 1), dict.fromkeys("abcdefgh", 1) | {"truncated": True}),
    ],
)
def test_data_is_plain_json_of_bounded_size(data, expected):
    assert StepTracker().report(step(data=data), 0)[0].data == expected


@pytest.mark.parametrize(
    ("options", "kind", "seconds"),
    [({}, "model", 10), ({"model_timeout_seconds": 3}, "model", 3), ({"model_timeout_seconds": 3}, "tool", 10)],
)
def test_model_call_has_its_own_timeout_if_the_run_sets_one(options, kind, seconds):
    assert select_step_timeout(run_value(step_timeout=TEN, options=options), kind) == timedelta(seconds=seconds)
