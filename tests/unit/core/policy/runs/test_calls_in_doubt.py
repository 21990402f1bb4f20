"""Test which calls an interruption leaves in doubt, and how they are named."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from oah.core.model.runs.run import StartReason, Step
from oah.core.model.runs.step import CALLS_HELD, MAX_STEPS_PER_RUN
from oah.core.model.storage.checkpoint import Continuation
from oah.core.policy.runs import calls_in_doubt
from oah.core.policy.runs.calls_in_doubt import EXCESS_CALLS, UNHELD_CALLS

START = datetime(2026, 1, 1, tzinfo=UTC)
PERMISSION = {"kind": "permission"}


def step(name="Bash", outcome="completed", *, kind="tool", attempt=1, **data):
    return Step("run_1", 0, attempt, kind, name, data, START, outcome=outcome)


def numbered(*steps):
    """Let step N start at second N, and end half a second later."""
    times = [START + timedelta(seconds=number) for number in range(1, len(steps) + 1)]
    return [
        replace(each, number=number, at=at, ended_at=each.outcome and at + timedelta(seconds=0.5))
        for number, (each, at) in enumerate(zip(steps, times, strict=True), start=1)
    ]


def attempts(*reasons, links=None):
    return [
        SimpleNamespace(attempt=number, reason=StartReason(reason), continued_from=(links or {}).get(number))
        for number, reason in enumerate(reasons, start=1)
    ]


MODEL = step("model", kind="model")
OPEN = step(outcome=None)
ASKED = step("question", None, kind="wait", question=PERMISSION)


@pytest.mark.parametrize(
    ("steps", "saved_at", "expected"),
    [
        ([step()], None, []),
        ([step(), step()], 2, [2]),
        ([step()], 1.5, []),
        ([OPEN, step(outcome="abandoned")], None, [1, 2]),
        ([step("mcp__shop__pay", None), step("Unknown", None)], None, [1, 2]),
        ([step("Read", None), step("Edit", None), step("mcp__oah__wait", None)], None, []),
        ([step("execute", None, mcp_tool="mcp__oah__wait")], None, []),
        ([step("execute", None, mcp_tool="mcp__shop__wait")], None, [1]),
        ([step(outcome="denied")], 0, []),
        ([step(subagent=True), step("Read", subagent=True), step(input={"run_in_background": True})], None, [1, 3]),
        ([step(scripted=True), MODEL, step(scripted=True)], None, [3]),
        ([step(scripted=True), step(scripted=True), MODEL], 2, [1, 2]),
        ([OPEN, ASKED], None, []),
        ([ASKED, OPEN], None, [2]),
        ([replace(OPEN, data={"question": PERMISSION})], None, [1]),
        ([OPEN, OPEN, ASKED], None, [1, 2]),
        ([OPEN, replace(ASKED, data={"question": PERMISSION, "answer": {}})], None, [1]),
        ([OPEN, replace(ASKED, data={"question": PERMISSION, "answer": {}, "asleep": ""})], None, []),
        ([OPEN, replace(ASKED, data={"question": {"kind": "question"}})], None, [1]),
        ([step(scripted=True), step(outcome=None, scripted=True), ASKED], None, [1]),
    ],
)
def test_calls_of_a_continued_attempt(steps, saved_at, expected):
    steps = numbered(*steps)
    saved_at = None if saved_at is None else START + timedelta(seconds=saved_at)
    unknown = tuple(each.number for each in calls_in_doubt.list_unanswered(steps, saved_at))
    continuation = Continuation(attempt=1, unknown_steps=unknown)
    found = calls_in_doubt.find_calls(attempts("first", "recovered"), steps, continuation)
    assert [each.number for each in found] == expected


@pytest.mark.parametrize(
    ("second", "link", "continues", "expected"),
    [
        ("recovered", None, False, [1, 2, 3]),
        ("retried", None, False, [3]),
        ("requeued", Continuation(attempt=1, unknown_steps=(2,)), True, []),
        ("recovered", None, True, [1, 2]),
        ("released", Continuation(attempt=1, unknown_steps=(2,)), True, [2]),
    ],
)
def test_calls_of_earlier_attempts(second, link, continues, expected):
    steps = numbered(step(), OPEN, step(attempt=2))
    history = attempts("first", second, "recovered", links={2: link})
    found = calls_in_doubt.find_calls(history, steps, Continuation(attempt=2) if continues else None)
    assert [each.number for each in found] == expected


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ([], []),
        (numbered(step("Read"), step(CALLS_HELD, kind="step")), []),
        (numbered(step("Read")), [UNHELD_CALLS]),
        (numbered(step(CALLS_HELD, kind="step"), step("Read", attempt=2)), [UNHELD_CALLS]),
        ([replace(MODEL, number=MAX_STEPS_PER_RUN)], [EXCESS_CALLS]),
    ],
)
def test_gaps_in_the_steps(steps, expected):
    assert calls_in_doubt.find_gaps(attempts("first", "released", "released"), steps) == expected


def test_long_list_drops_reads_first_and_then_the_oldest_calls():
    calls = numbered(*(step(input=number) for number in range(41)), step("Read"))
    lines = calls_in_doubt.describe_calls(calls)
    assert (lines[0], lines[-2:]) == ('"Bash" (completed): 1', ['"Bash" (completed): 40', "and 2 other calls"])


def test_description_is_one_printable_line():
    [line] = calls_in_doubt.describe_calls(numbered(step("a\nb", input="\x1b[2J\n" * 500)))
    assert line.isprintable() and len(line) < 300


def test_calls_are_found_without_the_rows_of_their_attempts():
    steps = numbered(OPEN)
    assert calls_in_doubt.find_calls([], steps, Continuation(attempt=1, unknown_steps=(1,))) == steps


def test_message_names_the_open_calls_that_may_have_acted():
    calls = calls_in_doubt.describe_open_calls(numbered(step(), OPEN, step("Read", None), step("Pay", None, input=5)))
    assert (
        calls_in_doubt.add_calls("lost", calls)
        == 'lost; these may have acted: "Bash" (started): ""; "Pay" (started): 5'
    )
    assert calls_in_doubt.add_calls("lost", []) == "lost"


@pytest.mark.parametrize(("length", "is_cut"), [(238, False), (239, True)])
def test_long_value_is_cut(length, is_cut):
    assert calls_in_doubt.quote("x" * length).endswith("...") is is_cut
