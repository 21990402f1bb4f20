"""Tests for deciding whether pending messages wake an agent."""

from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.messaging.message import WakeMode
from oah.core.policy.messaging.wake import (
    SESSION_CLOSED,
    UNRECOVERABLE,
    SkipWake,
    Undeliverable,
    Wake,
    WakeRules,
    WakeSkipReason,
    WakeView,
    decide,
    should_disable_wakes,
)

EAGER, LAZY = WakeMode.EAGER, WakeMode.LAZY
SECOND = timedelta(seconds=1)


@pytest.mark.parametrize(
    ("view", "decision"),
    [
        (WakeView(waiting=0, mode=EAGER), SkipWake(WakeSkipReason.NOTHING_WAITS)),
        (WakeView(waiting=1), SkipWake(WakeSkipReason.LAZY)),
        (WakeView(waiting=1, mode=EAGER), Wake()),
        (WakeView(waiting=1, mode=EAGER, pause_left=SECOND), Wake(SECOND)),
        (WakeView(waiting=1, mode=EAGER, pause_left=-SECOND), Wake()),
        (WakeView(waiting=1, alive=True), Wake()),
        (WakeView(waiting=1, alive=True, pause_left=SECOND), Wake()),
        (WakeView(waiting=1, alive=True, stopped="crashes", mode=EAGER), Wake()),
        (WakeView(waiting=1, mode=EAGER, stopped="crashes"), SkipWake(WakeSkipReason.STOPPED)),
        (WakeView(waiting=9, mode=EAGER, in_progress=True), SkipWake(WakeSkipReason.UNDER_WAY)),
        (WakeView(waiting=9, mode=EAGER, run_next=True), SkipWake(WakeSkipReason.RUN_NEXT)),
        (WakeView(waiting=1, mode=EAGER, had_turns=True, resumable=True), Wake()),
        (WakeView(waiting=1, mode=EAGER, had_turns=True, alive=True), Wake()),
        (WakeView(waiting=1, mode=EAGER, had_turns=True), Undeliverable(UNRECOVERABLE)),
        (WakeView(waiting=1, had_turns=True), Undeliverable(UNRECOVERABLE)),
        (WakeView(waiting=1, had_turns=True, resumable=True), SkipWake(WakeSkipReason.LAZY)),
        (WakeView(waiting=1, mode=EAGER, is_open=False), Undeliverable(SESSION_CLOSED)),
    ],
)
def test_wake_decision_follows_session_state(view: WakeView, decision: object) -> None:
    assert decide(view) == decision


views = st.builds(
    WakeView,
    waiting=st.integers(0, 3),
    mode=st.sampled_from(WakeMode),
    is_open=st.booleans(),
    in_progress=st.booleans(),
    run_next=st.booleans(),
    alive=st.booleans(),
    had_turns=st.booleans(),
    resumable=st.booleans(),
    stopped=st.sampled_from([None, "crashes"]),
    pause_left=st.timedeltas(-SECOND, SECOND),
)


@given(views)
def test_wake_requires_messages_and_no_pending_run(view: WakeView) -> None:
    decision = decide(view)
    if isinstance(decision, Wake):
        assert view.waiting
        assert view.is_open
        assert not view.in_progress
        assert not view.run_next
        assert view.alive or (view.mode is EAGER and not view.stopped)
        assert decision.after >= timedelta(0)
        assert view.alive is False or decision.after == timedelta(0)
        assert view.alive or view.resumable or not view.had_turns


@given(views)
def test_decision_reason_matches_session_state(view: WakeView) -> None:
    match decide(view):
        case SkipWake(reason=WakeSkipReason.NOTHING_WAITS):
            assert not view.waiting
        case SkipWake(reason=WakeSkipReason.UNDER_WAY):
            assert view.in_progress
        case SkipWake(reason=WakeSkipReason.RUN_NEXT):
            assert view.run_next
        case SkipWake(reason=WakeSkipReason.LAZY):
            assert view.mode is LAZY
        case SkipWake(reason=WakeSkipReason.STOPPED):
            assert view.stopped
        case Undeliverable() | Wake():
            assert view.waiting


def test_wakes_stop_after_three_failures() -> None:
    assert [should_disable_wakes(number, WakeRules()) for number in range(5)] == [False, False, False, True, True]


@pytest.mark.parametrize(("pause_left", "after"), [(SECOND, SECOND), (-SECOND, timedelta(0))])
def test_repeated_wake_of_a_live_agent_waits_for_the_pause(pause_left: timedelta, after: timedelta) -> None:
    assert decide(WakeView(waiting=1, alive=True, repeated=True, pause_left=pause_left)) == Wake(after)
