"""Test which of a turn's timeouts is reported, and how."""

from datetime import timedelta

import pytest

from oah.core.dialogue.turn_timeouts import Elapsed, TurnTimeouts, find_expired_timeout
from oah.core.model.runs.run import StopReason
from oah.core.model.runs.timeout import TimeoutReason


def seconds(number: float | None) -> timedelta | None:
    return None if number is None else timedelta(seconds=number)


@pytest.mark.parametrize(
    ("run", "deadline", "idle", "turn", "quiet", "reason"),
    [
        (None, None, None, 1e6, 1e6, None),
        (10, None, None, 9.9, 9.9, None),
        (10, None, None, 10, 0, TimeoutReason.RUN),
        (None, 5, None, 5, 0, TimeoutReason.DEADLINE),
        (None, 0, None, 0, 0, TimeoutReason.DEADLINE),
        (None, None, 3, 100, 2.9, None),
        (None, None, 3, 100, 3, TimeoutReason.IDLE),
        (10, 8, 3, 11, 0, TimeoutReason.DEADLINE),
        (8, 10, 3, 11, 0, TimeoutReason.RUN),
        (10, None, 3, 10.5, 9.5, TimeoutReason.IDLE),
    ],
)
def test_earliest_exceeded_limit_is_reported(
    run: float | None, deadline: float | None, idle: float | None, turn: float, quiet: float, reason: object
) -> None:
    limits = TurnTimeouts(run=seconds(run), deadline=seconds(deadline), idle=seconds(idle))
    assert find_expired_timeout(limits, Elapsed(turn=timedelta(seconds=turn), idle=timedelta(seconds=quiet))) is reason


def test_timeout_reasons_map_to_errors_and_stop_reasons() -> None:
    assert all(reason.error.code == reason and reason.error.message for reason in TimeoutReason)
    limits = {stop: TimeoutReason.from_stop_reason(stop) for stop in StopReason}
    assert {stop for stop, reason in limits.items() if reason} == {
        each for each in StopReason if each.is_attempt_timeout
    }
    assert TimeoutReason.from_stop_reason(None) is None
