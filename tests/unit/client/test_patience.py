"""The pauses and requests of a wait stay within its time budget."""

import pytest

from oah.client.patience import OUTAGE_SECONDS, Budget, Outage, compute_deadline
from oah.errors import Unavailable
from tests.support.clock import ManualClock


@pytest.fixture
def clock(monkeypatch):
    clock = ManualClock()
    monkeypatch.setattr("oah.client.patience.time", clock)
    return clock


def test_last_pause_ends_at_the_deadline(clock):
    failure = Unavailable("no answer")
    outage = Outage(Budget(compute_deadline(40)))
    for expected in (30, 10):
        assert outage.plan_pause(failure, 30) == expected
        clock.seconds += expected
    with pytest.raises(TimeoutError) as caught:
        outage.plan_pause(failure, 30)
    assert caught.value.__cause__ is failure


def test_slow_requests_count_towards_an_outage_without_a_deadline(clock):
    failure = Unavailable("no answer")
    outage = Outage(Budget(None), clock.monotonic())
    clock.seconds += OUTAGE_SECONDS - 1
    assert outage.plan_pause(failure, 1) == 1
    clock.seconds += 1
    with pytest.raises(Unavailable):
        outage.plan_pause(failure, 1)


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize(("left", "expected"), [(None, 30), (60, 30), (12, 12), (1, 5), (-1, 5)])
def test_request_ends_at_the_deadline_but_gets_five_seconds(left, expected):
    assert Budget(compute_deadline(left)).limit_request(30) == expected
