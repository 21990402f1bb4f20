"""Test how a worker tells that its process has stalled."""

from datetime import timedelta
from types import SimpleNamespace

import pytest

from oah.worker.suspects import Steadiness


@pytest.mark.parametrize(
    ("ticks", "now", "seconds"), [([15, 30], 40, 40), ([10], 26, 0), ([10, 26], 30, 4), ([16, 20, 35], 36, 20)]
)
def test_stall_of_half_a_lease_restarts_the_count(ticks, now, seconds):
    steadiness = Steadiness(SimpleNamespace(boottime=iter([0, *ticks, now]).__next__), timedelta(seconds=30))
    for _ in ticks:
        steadiness.tick()
    assert steadiness.measure() == timedelta(seconds=seconds)
