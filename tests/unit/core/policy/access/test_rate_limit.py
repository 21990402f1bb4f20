"""Tests for submit rate limiting."""

from datetime import timedelta

from hypothesis import given
from hypothesis import strategies as st

from oah.core.policy.access.rate_limit import MINUTE_US, Admitted, Rate, Refused, admit, build_rate

RATES = st.builds(Rate, st.integers(1, 5_000), st.integers(1, 500))
START = 1_800_000_000_000_000


def test_rate_is_optional_and_burst_defaults_to_rate() -> None:
    assert build_rate(None, 5) is None
    assert build_rate(60, None) == Rate(60, 60)
    assert build_rate(60, 1) == Rate(60, 1)


def test_a_burst_then_one_each_interval() -> None:
    rate, full = Rate(60, 3), 0
    for _ in range(3):
        answer = admit(full, rate, now_us=START)
        assert isinstance(answer, Admitted)
        full = answer.full_at
    assert admit(full, rate, now_us=START) == Refused(timedelta(seconds=1))
    assert isinstance(admit(full, rate, now_us=START + 1_000_000), Admitted)


@given(RATES, st.lists(st.integers(0, 5_000_000), min_size=1, max_size=200))
def test_no_window_exceeds_burst_plus_rate(rate: Rate, pauses: list[int]) -> None:
    now, full, let_in = START, 0, []
    for pause in pauses:
        now += pause
        answer = admit(full, rate, now_us=now)
        if isinstance(answer, Admitted):
            full = answer.full_at
            let_in.append(now)
    for first, begin in enumerate(let_in):
        for last in range(first, len(let_in)):
            assert last - first + 1 <= rate.burst + (let_in[last] - begin) / rate.interval_us


@given(RATES, st.integers(1, 300))
def test_honouring_retry_after_achieves_full_rate(rate: Rate, runs: int) -> None:
    now, full, let_in = START, 0, 0
    while let_in < runs:
        answer = admit(full, rate, now_us=now)
        match answer:
            case Admitted(full_at=then):
                full, let_in = then, let_in + 1
            case Refused(retry_after=wait):
                now += wait // timedelta(microseconds=1)
                assert isinstance(admit(full, rate, now_us=now), Admitted)
    assert now - START <= max(runs - rate.burst, 0) * rate.interval_us


@given(RATES, st.integers(-10 * MINUTE_US, 10 * MINUTE_US))
def test_clock_jump_delays_by_at_most_one_interval(rate: Rate, jump: int) -> None:
    answer = admit(START, rate, now_us=START + jump)
    if isinstance(answer, Refused):
        assert answer.retry_after <= timedelta(microseconds=rate.interval_us)
