"""Tests for the autoscaling policy: bounds, monotonicity, convergence and unreliable signals."""

from dataclasses import replace
from datetime import timedelta
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.policy.scaling.sizing import Decision, History, Reason, Signals, SizingRules, decide
from tests.support.examples import examples

SECOND = timedelta(seconds=1)
counts = st.integers(0, 400)
moments = st.none() | st.floats(0, 2_000)
signals = st.builds(
    Signals,
    ready=counts,
    subagent_ready=st.integers(0, 20),
    running=counts,
    waiting=st.integers(0, 20),
    slots=counts,
    idle_slots=st.integers(0, 20),
    starting=st.integers(0, 20),
    oldest_wait=st.timedeltas(timedelta(0), timedelta(minutes=5)),
    wait_p95=st.none() | st.timedeltas(timedelta(0), timedelta(minutes=5)),
    sure=st.booleans(),
)
rules = st.builds(
    lambda minimum, more, **rest: SizingRules(minimum=minimum, maximum=minimum + more, **rest),
    st.integers(0, 20),
    st.integers(0, 30),
    per_unit=st.integers(1, 8),
    slots_per_unit=st.integers(1, 8),
    subagent_reserve=st.integers(0, 3),
    busy_ratio=st.floats(0.1, 1),
    target_wait=st.none() | st.timedeltas(SECOND, timedelta(minutes=1)),
    up_window=st.integers(1, 4),
    down_window=st.integers(1, 4),
    up_cooldown=st.timedeltas(timedelta(0), timedelta(minutes=1)),
    down_cooldown=st.timedeltas(timedelta(0), timedelta(minutes=1)),
)
histories = st.builds(
    History,
    above=st.integers(0, 5),
    recent_suggestions=st.lists(st.integers(0, 20), max_size=4).map(tuple),
    last_up=moments,
    last_change=moments,
    last_overload=moments,
    started=st.booleans(),
)
STARTED = History(started=True)
CALM = SizingRules(minimum=0, maximum=100, up_window=2, down_window=3)


def make_decision(
    seen: Signals, given_rules: SizingRules = CALM, *, current: int, history: History = STARTED
) -> Decision:
    return decide(seen, given_rules, current=current, history=history, now=1_000.0)


def suggested(seen: Signals, given_rules: SizingRules = CALM, *, current: int = 1) -> int:
    return make_decision(seen, given_rules, current=current).suggested


class TestAlways:
    @given(signals, rules, st.integers(0, 150), histories, st.floats(0, 2_000))
    def test_decision_is_bounded_and_matches_reason(
        self, seen: Signals, law: SizingRules, current: int, history: History, now: float
    ) -> None:
        decision = decide(seen, law, current=current, history=history, now=now)
        assert law.minimum <= decision.suggested <= law.maximum
        assert decision.history.started
        holds = {Reason.STEADY, Reason.WINDOW_HOLD, Reason.COOLDOWN_HOLD, Reason.BLIND_HOLD}
        # exactly the hold reasons leave the size unchanged
        assert (decision.desired == current) == (decision.reason in holds)
        if decision.desired != current:
            assert law.minimum <= decision.desired <= law.maximum
        assert all(units >= 0 for units in decision.pressures.values())

    @given(signals, rules, st.integers(0, 150), histories, st.floats(0, 2_000))
    def test_never_shrinks_on_unreliable_or_first_sample(
        self, seen: Signals, law: SizingRules, current: int, history: History, now: float
    ) -> None:
        blind = decide(replace(seen, sure=False), law, current=current, history=history, now=now)
        assert blind.desired >= current
        first = decide(seen, law, current=min(current, law.maximum), history=History(), now=now)
        assert law.down_window == 1 or first.desired >= min(current, law.maximum)

    @given(signals, rules, st.integers(0, 150), histories, st.integers(0, 50), st.integers(0, 50), st.booleans())
    def test_size_is_monotonic_in_load(
        self, seen: Signals, law: SizingRules, current: int, history: History, more: int, older: int, notified: bool
    ) -> None:
        worse = replace(
            seen,
            ready=seen.ready + more,
            running=seen.running + more,
            subagent_ready=seen.subagent_ready + more,
            oldest_wait=seen.oldest_wait + older * SECOND,
            wait_p95=seen.wait_p95 + older * SECOND if seen.wait_p95 is not None and notified else seen.wait_p95,
        )
        less, much = (decide(s, law, current=current, history=history, now=999.0) for s in (seen, worse))
        assert less.suggested <= much.suggested
        assert less.desired <= much.desired

    @given(signals, rules, st.integers(1, 20), histories)
    def test_never_scales_to_zero_with_work(
        self, seen: Signals, law: SizingRules, current: int, history: History
    ) -> None:
        decision = decide(seen, law, current=current, history=history, now=1_000.0)
        if decision.desired == 0 and law.maximum > 0:
            assert not (seen.ready or seen.running or seen.waiting or seen.subagent_ready)

    @examples(60)
    @given(st.integers(0, 200), rules, st.integers(0, 30))
    def test_constant_load_converges_and_stays(self, load: int, law: SizingRules, current: int) -> None:
        """Excess runs keep ageing in the queue. The size must converge from any starting value."""
        history, sizes = History(), list[int]()
        for step in range(300):
            slots = current * law.slots_per_unit
            running = min(load, slots)
            seen = Signals(
                ready=load - running,
                running=running,
                slots=slots,
                idle_slots=slots - running,
                oldest_wait=timedelta(seconds=step * 60),
                wait_p95=timedelta(seconds=60),
            )
            decision = decide(seen, law, current=current, history=history, now=step * 60)
            history, current = decision.history, decision.desired
            sizes.append(current)
        assert len(set(sizes[-80:])) == 1
        assert min(current * law.slots_per_unit, load) == min(law.maximum * law.slots_per_unit, load)
        turns = [b - a for a, b in pairwise(sizes) if a != b]
        assert sum((a > 0) != (b > 0) for a, b in pairwise(turns)) <= 1  # no oscillation


class TestPressures:
    def test_the_signal_is_queued_and_running_work(self) -> None:
        assert suggested(Signals(ready=3, running=5)) == 8
        assert suggested(Signals(ready=0, running=5)) == 5  # an empty backlog does not justify shrinking
        assert suggested(Signals(ready=9, running=0), replace(CALM, per_unit=4, slots_per_unit=4)) == 3

    def test_queued_runs_share_units_but_running_runs_need_slots(self) -> None:
        sharing = replace(CALM, per_unit=10)
        assert suggested(Signals(ready=20, running=0), sharing) == 2
        assert suggested(Signals(ready=0, running=6), sharing) == 6

    def test_ready_subagent_adds_reserved_capacity(self) -> None:
        law = replace(CALM, per_unit=8, slots_per_unit=4, subagent_reserve=2)
        assert suggested(Signals(ready=1, running=8, subagent_ready=1), law) == 3
        assert suggested(Signals(ready=1, running=8), law) == 2

    @pytest.mark.parametrize(
        ("changes", "ages"),
        [
            ({}, True),
            ({"oldest_wait": SECOND}, False),
            ({"ready": 0}, False),
            ({"idle_slots": 5}, False),
            ({"starting": 3}, False),  # starting units count as capacity
            ({"sure": False}, False),
        ],
    )
    def test_old_backlog_with_busy_slots_adds_one_unit(self, changes: dict[str, object], ages: bool) -> None:
        law = replace(CALM, per_unit=100, slots_per_unit=4)
        seen = Signals(ready=1, running=16, slots=16, oldest_wait=3 * SECOND)
        assert suggested(replace(seen, **changes), law, current=4) == (5 if ages else 4)  # type: ignore[arg-type]

    @pytest.mark.parametrize(("p95", "size"), [(9, 8), (11, 9), (12, 10), (15, 12), (300, 12)])
    def test_missed_wait_target_grows_pool_by_at_most_half(self, p95: int, size: int) -> None:
        law = replace(CALM, per_unit=100, target_wait=10 * SECOND, oldest_wait=timedelta(hours=1))
        seen = Signals(ready=20, running=8, slots=8, oldest_wait=20 * SECOND, wait_p95=p95 * SECOND)
        assert suggested(seen, law, current=8) == size
        few = replace(seen, ready=2)  # more than one slot per run is useless
        assert suggested(few, law, current=8) == min(size, 10)
        over = replace(seen, oldest_wait=SECOND)  # the percentile stays high after the backlog clears
        assert suggested(over, law, current=8) == 8

    def test_waiting_run_keeps_one_unit(self) -> None:
        assert suggested(Signals(waiting=1)) == 1
        assert suggested(Signals()) == 0

    def test_decision_reports_contributing_signals(self) -> None:
        decision = make_decision(
            Signals(ready=3, running=5, slots=5, oldest_wait=3 * SECOND, subagent_ready=1), current=5
        )
        assert decision.pressures == {
            "queue": 3,
            "saturation": 8,
            "running": 5,
            "alive": 1,
            "subagent": 6,
            "ageing": 6,
        }


def series(law: SizingRules, loads: list[int], *, current: int, tick: float = 1.0) -> list[tuple[int, str]]:
    """Return (size, reason) per sample, applying each decision before the next."""
    history, found = STARTED, []
    for step, load in enumerate(loads):
        running = min(load, current)
        seen = Signals(ready=load - running, running=running, slots=current, idle_slots=current - running)
        decision = decide(seen, law, current=current, history=history, now=step * tick)
        history, current = decision.history, decision.desired
        found.append((current, decision.reason.value))
    return found


class TestDamping:
    def test_first_decision_grows_immediately_but_delays_shrink(self) -> None:
        up = make_decision(Signals(ready=9), current=1, history=History())
        assert (up.desired, up.reason) == (9, Reason.STARTUP)
        down = make_decision(Signals(), current=5, history=History())
        assert (down.desired, down.reason) == (5, Reason.WINDOW_HOLD)

    def test_suggestion_must_persist_for_window(self) -> None:
        assert series(CALM, [3, 3], current=1) == [(1, "window_hold"), (3, "scale_up")]
        assert series(CALM, [3, 1, 3, 1], current=1) == [
            (1, "window_hold"),
            (1, "steady"),
            (1, "window_hold"),
            (1, "steady"),
        ]
        assert series(CALM, [2, 2, 2], current=4)[-1] == (2, "scale_down")

    def test_shrink_uses_largest_suggestion_in_window(self) -> None:
        assert series(CALM, [9, 3, 7, 1], current=10)[-2:] == [(9, "scale_down"), (9, "cooldown_hold")]
        assert series(CALM, [8, 3, 7, 1], current=8)[-1] == (7, "scale_down")

    def test_scale_from_zero_needs_one_sample(self) -> None:
        assert series(CALM, [3], current=0) == [(3, "scale_up")]

    def test_up_and_down_cooldowns_apply_separately(self) -> None:
        law = replace(CALM, up_cooldown=5 * SECOND, down_cooldown=8 * SECOND)
        sizes = series(law, [2, 2, 3, 3, 3, 3, 3], current=1)
        assert sizes == [
            (1, "window_hold"),
            (2, "scale_up"),
            (2, "window_hold"),
            *[(2, "cooldown_hold")] * 3,
            (3, "scale_up"),
        ]
        sizes = series(law, [4, 4] + [1] * 8, current=1)
        assert [reason for _, reason in sizes].count("cooldown_hold") == 5
        assert sizes[-1] == (1, "scale_down")
        after_down = series(law, [1] * 3 + [6] * 2, current=4)
        assert after_down[-1] == (6, "scale_up")  # a shrink does not delay growth

    def test_out_of_bounds_size_is_corrected_immediately(self) -> None:
        law = replace(CALM, minimum=2, maximum=4)
        low, high = make_decision(Signals(), law, current=0), make_decision(Signals(running=9), law, current=10)
        assert (low.desired, low.reason, high.desired, high.reason) == (2, Reason.BOUNDS, 4, Reason.BOUNDS)
        blind = make_decision(Signals(running=9, sure=False), law, current=10)
        assert (blind.desired, blind.reason) == (10, Reason.BLIND_HOLD)

    def test_unreliable_sample_resets_shrink_window(self) -> None:
        history, reasons = STARTED, []
        for step, sure in enumerate([True, True, False, True, True, True]):
            decision = decide(Signals(sure=sure), CALM, current=6, history=history, now=1_000.0 + step)
            history = decision.history
            reasons.append(decision.reason.value)
        assert reasons == ["window_hold"] * 2 + ["blind_hold"] + ["window_hold"] * 2 + ["scale_down"]

    def test_unreliable_signals_still_allow_growth(self) -> None:
        seen = Signals(ready=9, sure=False)
        history = make_decision(seen, current=1).history
        assert make_decision(seen, current=1, history=history).desired == 9

    def test_backward_clock_jump_holds_at_most_one_cooldown(self) -> None:
        ahead = History(
            started=True,
            last_up=9_000.0,
            last_change=9_000.0,
            recent_suggestions=(0,) * 3,
            above=3,
            last_overload=9_000.0,
        )
        down = make_decision(Signals(), current=5, history=ahead)
        assert down.reason is Reason.COOLDOWN_HOLD
        later = decide(Signals(), CALM, current=5, history=down.history, now=1_015.0)
        assert (later.desired, later.reason) == (0, Reason.SCALE_DOWN)

    def test_reversed_shrink_is_not_repeated_soon(self) -> None:
        law = replace(CALM, up_window=1, down_window=1, up_cooldown=0 * SECOND, down_cooldown=0 * SECOND)
        sizes = [size for size, _ in series(law, [15, 12, 15, 12, 12, 10, 8], current=15)]
        assert sizes == [15, 12, 15, 15, 15, 14, 11]  # at 75% busy, 12, 10 and 8 runs need 16, 14 and 11
        later = [size for size, _ in series(law, [15, 12, 15, 12], current=15, tick=601.0)]
        assert later == [15, 12, 15, 12]

    def test_insufficient_size_is_not_retried_at_same_load(self) -> None:
        """With 18 runs, waits were too long on 5 units of 4 slots. Run counts alone would shrink 6 units back to 5."""
        law = replace(CALM, slots_per_unit=4, per_unit=4, up_window=1, down_window=1, down_cooldown=SECOND)
        strained = Signals(ready=2, running=18, slots=20, idle_slots=2, oldest_wait=5 * SECOND)
        grown = make_decision(strained, law, current=5)
        assert (grown.desired, grown.history.last_overload) == (6, 1_000.0)
        calm = Signals(running=18, slots=24, idle_slots=6)
        held = decide(calm, law, current=6, history=grown.history, now=1_500.0)
        assert (held.desired, held.reason, held.pressures["memory"]) == (6, Reason.STEADY, 6)
        less = decide(replace(calm, running=12, idle_slots=12), law, current=6, history=grown.history, now=1_500.0)
        assert less.desired == 4
        forgotten = decide(calm, law, current=6, history=grown.history, now=1_601.0)
        assert forgotten.desired == 5


def test_hosts_of_sleeping_runs_stay() -> None:
    assert make_decision(Signals(kept=2), current=2).pressures["sleeping"] == 2


@pytest.mark.parametrize(
    ("last_up", "last_change", "is_overload"), [(None, None, False), (900, 900, False), (1, 2, False), (1, 900, True)]
)
def test_growth_soon_after_a_scale_down_proves_the_size_too_small(last_up, last_change, is_overload) -> None:
    history = History(above=5, last_up=last_up, last_change=last_change, started=True)
    decision = make_decision(Signals(ready=3), current=1, history=history)
    assert (decision.desired, decision.history.last_overload is not None) == (3, is_overload)


def test_history_from_another_clock_is_clamped_to_now() -> None:
    history = make_decision(Signals(), current=0, history=History(0, (), 5e3, 5e3, 5e3, started=True)).history
    assert (history.last_up, history.last_change, history.last_overload) == (1_000, 1_000, 1_000)


def test_correction_to_the_maximum_starts_the_cooldown() -> None:
    assert make_decision(Signals(), current=101).history.last_change == 1_000


@pytest.mark.parametrize(
    ("ready", "running", "starting", "ages"), [(5, 9, 1, True), (4, 9, 1, False), (5, 8, 1, False), (1, 1, 0, False)]
)
def test_long_wait_adds_a_unit_only_if_the_starting_ones_will_not_do(ready, running, starting, ages) -> None:
    seen = Signals(ready=ready, running=running, slots=9, starting=starting, oldest_wait=2 * SECOND)
    limits = replace(CALM, slots_per_unit=4, busy_ratio=9 / 13)
    assert ("ageing" in make_decision(seen, limits, current=3).pressures) is ages


def test_wait_target_adds_no_unit_that_would_be_idle() -> None:
    seen = Signals(ready=8, running=40, slots=40, oldest_wait=9 * SECOND, wait_p95=9 * SECOND)
    limits = replace(CALM, slots_per_unit=4, target_wait=SECOND)
    assert make_decision(seen, limits, current=10).pressures["wait"] == 12


@pytest.mark.parametrize(
    ("minimum", "ready", "lost", "current", "desired"),
    [
        (1, 0, 1, 1, 2),
        (1, 0, 1, 2, 2),
        (1, 0, 1, 4, 2),
        (0, 0, 1, 1, 0),
        (0, 1, 1, 1, 2),
        (1, 2, 2, 2, 4),
        (1, 9, 1, 2, 4),
        (1, 1, 4, 4, 4),
        (1, 1, 5, 5, 4),
    ],
)
def test_lost_units_come_on_top_within_the_maximum(minimum, ready, lost, current, desired):
    limits = SizingRules(minimum=minimum, maximum=4, down_window=1)
    assert decide(Signals(ready=ready, lost=lost), limits, current=current, history=History(), now=0).desired == desired
