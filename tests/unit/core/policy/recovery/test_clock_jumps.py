"""Tests for distinguishing clock jumps, which suspend recovery, from drift and slow readings."""

from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.policy.recovery.clock_jumps import (
    ClockJumpRules,
    ClockSample,
    ClockState,
    create_clock_state,
    record_clock_sample,
)

RULES = ClockJumpRules(lease=timedelta(seconds=6), margin=timedelta(seconds=1))


def _read(boottime: float, offset: float, *, width: float = 0.01) -> ClockSample:
    return ClockSample(boottime, boottime + width / 2 + offset, boottime + width)


def _run(offsets: list[float], *, every: float = 1.0, width: float = 0.01) -> ClockState:
    seen = ClockState()
    for number, offset in enumerate(offsets):
        seen = record_clock_sample(seen, _read(100 + number * every, offset, width=width), RULES)
    return seen


def test_a_new_leader_holds_for_one_lease() -> None:
    seen = record_clock_sample(create_clock_state(100, RULES), _read(100, 5), RULES)
    assert seen.is_suspended(105.9)
    assert not seen.is_suspended(106)


def test_jump_in_either_direction_holds_for_one_lease() -> None:
    for step in (60.0, -60.0, 1.2, -1.2):
        seen = _run([0, 0, step])
        assert seen.is_suspended(102 + 5.9), step
        assert not seen.is_suspended(102 + 6.1), step
        assert abs(seen.last_step - step) < 0.1


def test_a_second_step_prolongs_the_hold() -> None:
    assert _run([0, 60, 60, 0]).is_suspended(103 + 5.9)


def test_small_steps_add_up_within_a_lease() -> None:
    assert _run([0, 0.6, 1.2]).is_suspended(103)
    slow = _run([0, 0.6, 1.2, 1.8], every=10)
    assert not slow.is_suspended(131)


def test_baseline_resets_after_jump() -> None:
    seen = _run([0, 60, 60, 60])
    assert seen.last_step > 59
    assert len(seen.samples) == 3


def test_slow_reading_holds_until_next_accurate_one() -> None:
    seen = record_clock_sample(_run([0, 0]), _read(102, 60, width=0.6), RULES)
    assert seen.imprecise
    assert seen.is_suspended(102.6)
    good = record_clock_sample(seen, _read(103, 0), RULES)
    assert not good.is_suspended(103)


@given(st.lists(st.floats(-0.4, 0.4), min_size=1, max_size=40), st.floats(0, 0.2))
def test_noise_within_the_margin_never_holds(offsets: list[float], width: float) -> None:
    assert not _run(offsets, width=width).is_suspended(0)


@given(st.floats(-1e6, 1e6).filter(lambda step: abs(step) > 1.1), st.integers(1, 10))
def test_every_jump_beyond_the_margin_is_seen(step: float, before: int) -> None:
    assert _run([0.0] * before + [step]).is_suspended(100 + before)


@given(st.integers(1, 100))
def test_sample_history_is_limited_to_one_lease(passes: int) -> None:
    assert len(_run([0.0] * passes).samples) <= 8


@pytest.mark.parametrize(("offset", "drift"), [(0.75, 0.5), (0.25, 0), (-0.25, 0), (-0.75, -0.5)])
def test_drift_leaves_out_the_uncertainty(offset: float, drift: float) -> None:
    assert _read(101, offset, width=0.25).drift_since(_read(100, 0, width=0.25)) == drift


def test_slow_reading_keeps_the_hold_and_the_last_step() -> None:
    seen = ClockState(hold_until=200, last_step=9)
    assert record_clock_sample(seen, _read(100, 0, width=0.75), RULES) == ClockState((), 200, 9, imprecise=True)
    assert not record_clock_sample(seen, _read(100, 0, width=0.5), RULES).imprecise


def test_small_steps_backward_add_up() -> None:
    assert _run([0, -0.75, -1.5]).is_suspended(102)
    assert not _run([0, -1], width=0).is_suspended(101)
