"""Tests for a worker's recent queue wait statistics."""

from datetime import timedelta

from oah.core.policy.monitoring.quantiles import bucket_index
from oah.worker.dispatch.wait_stats import LONG_WINDOW, SHORT_WINDOW, WaitStats
from tests.support.clock import ManualClock


def test_waits_expire_from_one_and_five_minute_windows() -> None:
    clock = ManualClock()
    waits = WaitStats(clock)
    waits.add("interactive", 1.0)
    waits.add("interactive", 1.0)
    clock.seconds += 90
    waits.add("background", 5.0)
    assert waits.within(SHORT_WINDOW) == {"background": {bucket_index(5.0): 1}}
    assert waits.within(LONG_WINDOW) == {"interactive": {bucket_index(1.0): 2}, "background": {bucket_index(5.0): 1}}
    clock.seconds += 240
    assert waits.within(SHORT_WINDOW) == {}
    assert waits.within(LONG_WINDOW) == {"background": {bucket_index(5.0): 1}}
    clock.seconds += 3600
    waits.add("subagent", 0.0)
    assert waits.within(timedelta(days=1)) == {"subagent": {0: 1}}
