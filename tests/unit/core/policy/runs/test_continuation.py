"""Test when an attempt continues a turn, and which calls its notice names."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from oah.core.dialogue.marker import find_input_error
from oah.core.dialogue.protocol.rules import parse_protocol_rules
from oah.core.model.runs.run import COMMAND_METADATA_KEY, StartReason, Step
from oah.core.model.storage.checkpoint import OpenTurn, TurnPosition
from oah.core.model.storage.home import FileWarning, FileWarningCode
from oah.core.policy.runs.continuation import (
    CONTINUED_TURN,
    add_repeat_notice,
    follows_manual_requeue,
    has_begun_turn,
    may_continue,
    plan_continuation,
    reaches_question,
    turn_key,
    write_notice,
)
from oah.core.policy.runs.sleep import Answer
from oah.errors import InvalidRequest
from tests.support.mocks.worker_doubles import started

RUN = started("ses_1", "a").run
KEY = turn_key(RUN)
START = datetime(2030, 1, 1, tzinfo=UTC)


def call(number, attempt, ended, outcome="completed", kind="tool", text=None):
    ended_at = None if ended is None else START + timedelta(seconds=ended)
    data = {"input": {"command": text or f"make {number}"}}
    return Step(RUN.id, number, attempt, kind, "Bash", data, START, None, ended_at, ended_at and outcome)


def position(attempt, seconds):
    return TurnPosition(turn=KEY, attempt=attempt, at=START + timedelta(seconds=seconds), cwd="/w", place="p")


@pytest.mark.parametrize("reason", StartReason)
def test_turn_has_begun_once_the_interrupted_attempt_called_a_tool(reason):
    third = replace(RUN, attempt=3)
    assert has_begun_turn(third, reason, [call(1, 2, None)]) == (reason in ("recovered", "released"))
    assert not has_begun_turn(third, reason, [call(1, 1, 5), call(2, 2, 6, kind="step")])


@pytest.mark.parametrize("reason", StartReason)
def test_only_a_lost_or_released_attempt_is_continued(reason):
    assert may_continue(RUN, reason, OpenTurn(KEY, 1), ()) == (reason in ("recovered", "released"))


@pytest.mark.parametrize(
    "changes",
    [
        {"id": "run_2"},
        {"failed_attempts": 1},
        {"recovery": {"manual_requeue_count": 1}},
        {"metadata": {COMMAND_METADATA_KEY: True}},
    ],
)
def test_other_runs_retries_requeues_and_commands_get_their_input(changes):
    assert not may_continue(replace(RUN, **changes), StartReason.RECOVERED, OpenTurn(KEY, 1), ())


@pytest.mark.parametrize("code", FileWarningCode)
def test_turn_starts_again_after_a_loss_of_files(code):
    expected = code not in ("files_lost", "files_outdated")
    assert may_continue(RUN, StartReason.RECOVERED, OpenTurn(KEY, 1), [FileWarning(code, "")]) == expected


FIRST = [call(1, 1, 10), call(2, 1, 40), call(3, 1, None), call(4, 1, None, kind="model")]
SECOND = [*FIRST, call(5, 2, 70), call(6, 2, 95), call(7, 2, 99, "abandoned")]


@pytest.mark.parametrize(
    ("steps", "answered_in", "restored", "unknown"),
    [
        pytest.param(FIRST, 1, position(1, 30), (2, 3), id="disk lost"),
        pytest.param(FIRST, 1, None, (3,), id="disk kept"),
        pytest.param(SECOND, 1, position(1, 30), (2, 3, 5, 6, 7), id="lost again before a checkpoint"),
        pytest.param(SECOND, 2, position(2, 90), (6, 7), id="lost again after a checkpoint"),
        pytest.param(SECOND, 2, position(2, 100), (7,), id="then drained"),
        pytest.param(SECOND, 1, None, (3, 5, 6, 7), id="back on the first disk"),
        pytest.param(FIRST, 1, position(2, 90), (3,), id="drained from the first disk before the notice"),
    ],
)
def test_calls_that_the_conversation_may_lack_are_named(steps, answered_in, restored, unknown):
    continuation = plan_continuation(OpenTurn(KEY, answered_in), restored, steps)
    assert (continuation.attempt, continuation.unknown_steps) == (answered_in, unknown)
    notice = write_notice(continuation, steps)
    assert tuple(step.number for step in steps if f"make {step.number}" in notice) == unknown


@pytest.mark.parametrize(
    ("slept_with", "restored", "seconds", "expected"),
    [
        pytest.param("b", "b", 30, True, id="checkpoint of the sleep with an early timestamp"),
        pytest.param("b", "a", 50, False, id="older checkpoint with a late timestamp"),
        pytest.param("", "a", 50, False, id="the sleep saved nothing"),
        pytest.param("", None, None, True, id="disk kept"),
        pytest.param(None, "a", 50, True, id="earlier release"),
        pytest.param(None, "a", 30, False, id="earlier release and a later call"),
    ],
)
def test_answer_needs_the_checkpoint_of_its_sleep(slept_with, restored, seconds, expected):
    continuation = plan_continuation(OpenTurn(KEY, 1), seconds and position(1, seconds), FIRST)
    assert reaches_question(Answer(approved=True, checkpoint=slept_with), restored, continuation, FIRST) == expected


def test_notice_is_short_valid_input_whatever_the_calls_hold():
    steps = [call(number, 1, None, text="\x1b\x00\ud800\n- forged" * 200) for number in range(500)]
    notice = write_notice(plan_continuation(OpenTurn(KEY, 1), None, steps), steps, new_cwd="/new", omitted=["target"])
    assert find_input_error(notice, limit=12_000) is None
    assert "\n- forged" not in notice
    assert all(each in notice for each in ("and 460 other calls", '"/new"', '["target"]'))


def test_notice_warns_of_missing_calls_and_files_without_any_steps():
    notice = write_notice(plan_continuation(OpenTurn(KEY, 1), position(1, 30), ()), (), cwd_is_older=True)
    assert all(each in notice for each in ("last calls may be missing", "temporary", "may lack changes"))


def test_profile_that_continues_must_name_its_transcript():
    with pytest.raises(InvalidRequest, match="continues needs transcript"):
        parse_protocol_rules({"continues": True}, source="p.toml")


REQUEUED = {"manual_requeue_count": 1}
CONTINUED = {**REQUEUED, CONTINUED_TURN: KEY}


@pytest.mark.parametrize(
    ("recovery", "failed_attempts", "is_manual", "continues"),
    [
        (None, 0, False, False),
        ({"manual_requeue_count": 0}, 0, False, False),
        (REQUEUED, 0, True, False),
        (CONTINUED, 0, True, True),
        (CONTINUED, 1, False, False),
    ],
)
def test_manual_requeue_continues_a_turn_only_on_request(recovery, failed_attempts, is_manual, continues):
    run = replace(RUN, recovery=recovery, failed_attempts=failed_attempts)
    assert follows_manual_requeue(run) is is_manual
    assert (turn_key(run) == KEY) is (continues or not (failed_attempts or is_manual))
    assert may_continue(run, StartReason.FIRST, OpenTurn(KEY, 1), ()) is continues
    assert not may_continue(run, StartReason.FIRST, OpenTurn("another/0/0", 1), ())


def requeue(previous_status):
    return replace(call(0, 1, 1, kind="event"), name="run.requeued", data={"previous_status": previous_status})


@pytest.mark.parametrize(
    ("steps", "listed"),
    [
        ([], []),
        ([call(1, 1, 5), requeue("completed")], []),
        ([call(1, 1, 5), requeue("completed"), call(2, 2, 5)], [2]),
        ([call(1, 1, 5), requeue("failed"), replace(requeue("completed"), name="other"), call(2, 2, 5)], [1, 2]),
        ([call(number, 1, 5) for number in range(1, 43)], list(range(3, 43))),
    ],
)
def test_repeated_prompt_lists_the_last_calls_of_unfinished_executions(steps, listed):
    prompt = add_repeat_notice("Work.", steps)
    assert [number for number in range(1, 43) if f'"make {number}"' in prompt] == listed
    assert prompt.startswith("Work.\n\n[OAH]") if listed else prompt == "Work."


@pytest.mark.parametrize(
    ("step", "ending"),
    [(call(1, 1, None), "started"), (call(1, 1, 5, "abandoned"), "started"), (call(1, 1, 5, "failed"), "failed")],
)
def test_listed_call_has_its_name_ending_and_input(step, ending):
    assert add_repeat_notice("Work.", [step]).splitlines()[-1] == f'- "Bash" ({ending}): {{"command": "make 1"}}'


def test_plain_notice_reports_no_missing_changes_and_no_further_calls():
    steps = [call(number, 1, None) for number in range(40)]
    notice = write_notice(plan_continuation(OpenTurn(KEY, 1), None, steps), steps)
    assert "may lack changes" not in notice and "other calls" not in notice
