"""Tests for caching slow counts."""

import pytest

from oah.errors import Unavailable
from oah.services.monitoring.adaptive_cache import AdaptiveCache
from tests.support.clock import ManualClock


class Counter:
    def __init__(self, clock: ManualClock, takes: float) -> None:
        self.clock, self.takes, self.calls, self.unavailable = clock, takes, 0, False

    def __call__(self) -> int:
        self.clock.seconds += self.takes
        self.calls += 1
        if self.unavailable:
            raise Unavailable("away")
        return self.calls


def test_fast_count_is_not_cached() -> None:
    clock = ManualClock()
    sparing = AdaptiveCache(clock, Counter(clock, 0.001))
    assert [sparing() for _ in range(3)] == [1, 2, 3]


def test_slow_count_uses_at_most_five_percent_of_time() -> None:
    clock = ManualClock()
    counter = Counter(clock, 0.5)
    sparing = AdaptiveCache(clock, counter)
    begun = clock.seconds
    while clock.seconds - begun < 1000:
        sparing()
        clock.seconds += 0.1
    assert 0.04 <= counter.calls * counter.takes / (clock.seconds - begun) <= 0.05


def test_failure_propagates_and_is_not_cached() -> None:
    clock = ManualClock()
    counter = Counter(clock, 0.5)
    sparing = AdaptiveCache(clock, counter)
    counter.unavailable = True
    with pytest.raises(Unavailable):
        sparing()
    counter.unavailable = False
    assert (sparing(), sparing()) == (2, 2)
