"""Tests for suspending recovery after a clock jump or database outage."""

from contextlib import suppress
from datetime import timedelta

import pytest

from oah.core.policy.recovery.clock_jumps import ClockJumpRules
from oah.errors import Unavailable
from oah.ports.telemetry import NullTelemetry
from oah.services.decision_log import DecisionLog
from oah.services.recovery.clock_monitor import ClockMonitor
from tests.support.clock import ManualClock

RULES = ClockJumpRules(lease=timedelta(seconds=6), margin=timedelta(seconds=1))


class Server:
    """Fake server clock that follows the test clock and can jump or become unavailable."""

    def __init__(self, clock: ManualClock) -> None:
        self._clock = clock
        self.step = 0.0
        self.unavailable = False

    def now(self) -> float:
        if self.unavailable:
            raise Unavailable("away")
        return self._clock.boottime() + self.step


def watching() -> tuple[ClockMonitor, ManualClock, Server, Server]:
    """Build a clock monitor that has polled every second until after its first lease period."""
    clock = ManualClock()
    database, redis = Server(clock), Server(clock)
    watch = ClockMonitor(database, redis, clock, NullTelemetry(), RULES, DecisionLog(clock))  # type: ignore[arg-type]
    for _ in range(8):
        watch.poll()
        clock.seconds += 1
    assert not watch.is_suspended()
    return watch, clock, database, redis


def test_clock_jump_after_idle_period_suspends_recovery() -> None:
    """The Redis clock jumps a minute ahead just before the first recovery decision."""
    watch, clock, _, redis = watching()
    redis.step = 60
    assert watch.check()
    clock.seconds += 5.9
    assert watch.is_suspended()
    clock.seconds += 0.2
    assert not watch.is_suspended()


def test_clock_jump_is_undetected_without_baseline() -> None:
    """Control case for the previous test."""
    watch, clock, _, redis = watching()
    watch.begin()
    clock.seconds += 7
    redis.step = 60
    assert not watch.check()


def test_database_outage_suspends_recovery_for_one_lease() -> None:
    """An outage leaves liveness marks stale, and restarted workers need time to deliver saved outcomes."""
    watch, clock, database, _ = watching()
    database.unavailable = True
    for _ in range(4):
        clock.seconds += 1
        with pytest.raises(Unavailable):
            watch.poll()
    database.unavailable = False
    clock.seconds += 1
    assert watch.poll()
    clock.seconds += 5.9
    assert watch.is_suspended()
    clock.seconds += 0.2
    assert not watch.is_suspended()


def test_redis_or_brief_database_outage_does_not_suspend_recovery() -> None:
    watch, clock, database, redis = watching()
    redis.unavailable = True
    for _ in range(20):
        clock.seconds += 1
        with pytest.raises(Unavailable):
            watch.poll()
    redis.unavailable = False
    database.unavailable = True
    clock.seconds += 1
    with pytest.raises(Unavailable):
        watch.poll()
    database.unavailable = False
    clock.seconds += 1
    assert not watch.poll()


def test_outage_of_redis_is_dated_and_does_not_suspend_recovery() -> None:
    watch, clock, _, redis = watching()
    redis.unavailable = True
    began = clock.boottime()
    for _ in range(20):
        with pytest.raises(Unavailable):
            watch.observe()
        clock.seconds += 1
    assert watch.cut_off_since == began
    redis.unavailable = False
    assert (watch.poll(), watch.cut_off_since) == (False, None)


@pytest.mark.parametrize(("failed_pings", "is_held"), [(0, False), (1, False), (4, True)])
def test_slow_pass_suspends_recovery_only_if_the_pings_failed_too(failed_pings, is_held):
    watch, clock, database, _ = watching()
    for second in range(6):
        database.unavailable = second < failed_pings
        with suppress(Unavailable):
            watch.ping_database()
        clock.seconds += 1
    assert watch.poll() is is_held
