"""Tests for keeping and lending idle slots while a heavy run is next."""

from itertools import count, cycle

from hypothesis import given
from hypothesis import strategies as st

from oah.core.policy.dispatch.heavy_runs import HeavyWait, update_after_claim, update_before_claim
from tests.support.examples import examples


def test_slots_are_kept_then_lent_then_kept_twice_as_long() -> None:
    wait = update_after_claim(HeavyWait(), needed=4, heaviest=1, more_left=True, now=100)
    assert update_before_claim(wait, {"a", "b"}, now=104.9) == wait == HeavyWait(4, 5, keeps_until=105)
    assert update_after_claim(wait, needed=4, heaviest=0, more_left=True, now=104.9) == wait
    wait = update_before_claim(wait, {"a", "b"}, now=105)
    assert update_after_claim(wait, needed=4, heaviest=1, more_left=False, now=105) == wait
    assert update_before_claim(wait, {"a", "b", "c"}, now=9000).lends
    wait = update_before_claim(wait, {"b", "c"}, now=9000)
    assert update_after_claim(wait, needed=4, heaviest=0, more_left=True, now=9000) == HeavyWait(4, 10, 9010)


def test_wait_starts_again_only_after_a_heavy_start_or_an_empty_queue() -> None:
    wait = HeavyWait(4, 40, keeps_until=50)
    assert update_after_claim(wait, needed=0, heaviest=2, more_left=True, now=20) == HeavyWait(4, 40)
    assert update_after_claim(wait, needed=0, heaviest=0, more_left=False, now=20) == HeavyWait()
    assert update_after_claim(wait, needed=4, heaviest=4, more_left=True, now=20) == HeavyWait(4, 5, 25)


def simulate(slots: int, weight: int, first: list[int], durations: list[int]) -> tuple[int, int]:
    """Put a heavy run before endless light ones. Return the second of its start, and the idle slot-seconds until then.

    `first` has the end times of the runs that are active at the beginning.
    """
    numbers, lengths = count(), cycle(durations)
    ends = {next(numbers): end for end in first}
    wait, wasted = HeavyWait(), 0
    for now in range(20_000):
        ends = {run: end for run, end in ends.items() if end > now}
        idle = slots - len(ends)
        if idle >= weight:
            return now, wasted
        if idle:
            wait = update_before_claim(wait, set(ends), now=now)
            if wait.lends:
                ends |= {next(numbers): now + next(lengths) for _ in range(idle)}
            else:
                wasted += idle
            wait = update_after_claim(wait, needed=weight, heaviest=int(wait.lends), more_left=True, now=now)
    raise AssertionError("the heavy run never started")


@examples(60)
@given(st.integers(2, 16), st.lists(st.integers(1, 600), min_size=1, max_size=5))
def test_light_runs_cannot_starve_a_heavy_one(slots: int, durations: list[int]) -> None:
    started, _ = simulate(slots, slots, [*range(10, 10 * slots + 1, 10)], durations)
    assert started <= 10 * slots + 10 * max(durations)


def test_one_long_run_does_not_leave_the_other_slots_idle() -> None:
    started, wasted = simulate(8, 8, [10_000], [3])
    assert started <= 10_003
    assert wasted <= 8 * (5 + 3)
