"""Test the system clocks."""

from datetime import UTC, datetime, timedelta

from oah.adapters.system.clock import SystemClock
from oah.ports.clock import Clock


def test_the_clocks() -> None:
    clock: Clock = SystemClock()
    assert abs(clock.now() - datetime.now(UTC)) < timedelta(seconds=5)
    assert clock.now().utcoffset() == timedelta(0)
    assert clock.monotonic() <= clock.monotonic()
    first = clock.boottime()
    with open("/proc/uptime") as uptime:
        assert abs(first - float(uptime.read().split()[0])) < 5
    assert clock.boottime() >= first
