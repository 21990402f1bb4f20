"""Tests for detecting an unresponsive PTY host or main loop."""

from typing import Any

from oah.worker.leases.renewal import HealthMonitor
from tests.support.clock import ManualClock
from tests.support.harnesses.worker_components import build
from tests.support.mocks.worker_doubles import Scripted, context

PERIOD = 5.0
"""One sixth of the test lease, in seconds."""


def make_monitor(clock: ManualClock, **answers: Any) -> tuple[HealthMonitor, Scripted]:
    host = Scripted(
        **{"live_agent_ids": [("a",)], "extend": [None], "abandon": [None], "responded_at": [0.0], **answers}
    )
    return build(HealthMonitor, context(None, None, clock=clock, agent_host=host)), host


def test_a_host_that_acknowledges_is_kept() -> None:
    clock = ManualClock()
    watch, host = make_monitor(clock, responded_at=[lambda: clock.seconds])
    for _ in range(5):
        assert watch.check("mark")
        watch.report_progress()
        clock.seconds += PERIOD
    assert host.called("abandon") == 0


def test_rapid_passes_give_host_full_period() -> None:
    """An immediate second mark leaves the host no time to reply and must not count against it."""
    clock = ManualClock()
    watch, host = make_monitor(clock)
    for _ in range(20):
        assert watch.check("mark")
        clock.seconds += PERIOD / 100
    assert host.called("abandon") == 0


def test_frequent_checks_do_not_delay_host_timeout() -> None:
    clock = ManualClock()
    watch, host = make_monitor(clock)
    for _ in range(18):
        watch.check("mark")
        watch.report_progress()
        clock.seconds += PERIOD / 10
    assert host.called("abandon") >= 1


def test_host_without_agents_is_not_abandoned() -> None:
    clock = ManualClock()
    watch, host = make_monitor(clock, live_agent_ids=[()])
    for _ in range(5):
        assert watch.check("renew")
        watch.report_progress()
        clock.seconds += PERIOD
    assert host.called("abandon") == 0


def test_hung_main_loop_stops_renewals_and_marks() -> None:
    clock = ManualClock()
    watch, host = make_monitor(clock, responded_at=[lambda: clock.seconds])
    for _ in range(3):
        assert watch.check("renew")
        clock.seconds += PERIOD + 0.1
    assert not watch.check("renew")
    assert not watch.check("mark")
    assert host.called("abandon") == 2


def test_suspend_of_the_whole_worker_is_not_a_hang():
    clock = ManualClock()
    watch, host = make_monitor(clock, responded_at=[0.0])
    assert watch.check("mark")
    clock.seconds += 3600
    assert watch.check("renew") and watch.check("mark")
    assert host.called("abandon") == 0


def test_short_pause_of_the_machine_is_not_a_hang():
    clock, acknowledged = ManualClock(), [0.0]
    watch, host = make_monitor(clock, responded_at=[lambda: acknowledged[0]])
    for _ in range(3):
        assert watch.check("mark")
        clock.seconds += 1.5 * PERIOD  # the pause begins before the host answers
        watch.report_progress()
        assert watch.check("mark") and watch.check("mark")
        acknowledged[0] = clock.seconds
        clock.seconds += PERIOD
        watch.report_progress()
    assert host.called("abandon") == 0


def test_hung_host_is_abandoned_two_periods_after_the_request():
    clock = ManualClock()
    watch, host = make_monitor(clock)
    abandoned = []
    for _ in range(3):
        watch.report_progress()
        watch.check("mark")
        abandoned.append(host.called("abandon"))
        clock.seconds += PERIOD
    assert abandoned == [0, 0, 1]
