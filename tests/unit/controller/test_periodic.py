"""Tests for scheduling the leader's periodic duties."""

from datetime import timedelta

import pytest

from oah.controller.periodic import LeaderStepTracker, PeriodicRunner, PeriodicTask
from oah.errors import EpochMismatch, Unavailable
from oah.runtime.leadership import Leadership
from tests.support.clock import ManualClock


class FakeEpochTracker:
    """Count epoch refreshes."""

    refreshed = 0

    def refresh(self) -> None:
        self.refreshed += 1


class Calls(list[str]):
    """Call log for fake duties that can be made to fail."""

    def __init__(self) -> None:
        super().__init__()
        self.fail: dict[str, Exception] = {}

    def duty(self, name: str, every: float) -> PeriodicTask:
        def do() -> None:
            self.append(name)
            if name in self.fail:
                raise self.fail[name]

        return PeriodicTask(name, timedelta(seconds=every), do, prerequisite=name == "epoch")

    def taken(self) -> list[str]:
        names = list(self)
        self.clear()
        return names


def _make_scheduler(calls: Calls, clock: ManualClock, keeper: FakeEpochTracker, leads: list[bool]) -> PeriodicRunner:
    duties = [calls.duty("epoch", 0), calls.duty("sweep", 0), calls.duty("audit", 15), calls.duty("measure", 5)]
    return PeriodicRunner(duties, clock, keeper, should_continue=lambda: leads[0])  # type: ignore[arg-type]


def test_duties_run_immediately_then_at_their_intervals() -> None:
    calls, clock = Calls(), ManualClock()
    rota = _make_scheduler(calls, clock, FakeEpochTracker(), [True])
    rota()
    assert calls.taken() == ["epoch", "sweep", "audit", "measure"]
    clock.seconds += 1
    rota()
    assert calls.taken() == ["epoch", "sweep"]
    clock.seconds += 4
    rota()
    assert calls.taken() == ["epoch", "sweep", "measure"]
    clock.seconds += 10
    rota()
    assert calls.taken() == ["epoch", "sweep", "audit", "measure"]


def test_failing_duty_does_not_starve_others() -> None:
    calls, clock = Calls(), ManualClock()
    rota = _make_scheduler(calls, clock, FakeEpochTracker(), [True])
    calls.fail["audit"] = Unavailable("away")
    with pytest.raises(Unavailable):
        rota()
    assert calls.taken() == ["epoch", "sweep", "audit"]
    clock.seconds += 1
    rota()
    assert calls.taken() == ["epoch", "sweep", "measure"]


def test_epoch_mismatch_triggers_refresh() -> None:
    calls, keeper = Calls(), FakeEpochTracker()
    rota = _make_scheduler(calls, ManualClock(), keeper, [True])
    calls.fail["sweep"] = EpochMismatch("other")
    with pytest.raises(EpochMismatch):
        rota()
    assert keeper.refreshed == 1


def test_leadership_is_checked_before_each_duty() -> None:
    calls, leads = Calls(), [True]
    rota = _make_scheduler(calls, ManualClock(), FakeEpochTracker(), leads)
    leads[0] = False
    rota()
    assert calls.taken() == []


def test_new_leadership_term_runs_all_duties() -> None:
    calls = Calls()
    rota = _make_scheduler(calls, ManualClock(), FakeEpochTracker(), [True])
    rota()
    calls.clear()
    rota.restart()
    rota()
    assert calls.taken() == ["epoch", "sweep", "audit", "measure"]


class Lease:
    """Uncontested leader lease."""

    def acquire_leadership(self, holder: str, *, lease: timedelta) -> bool:
        return True

    def resign(self, holder: str) -> None: ...


def _leadership(clock: ManualClock) -> Leadership:
    leadership = Leadership(Lease(), "a", clock=clock, lease=timedelta(seconds=15))
    leadership.campaign()
    assert leadership.is_leader()
    return leadership


@pytest.mark.parametrize("steps", [True, False])
def test_long_pass_keeps_lease_only_while_progressing(steps: bool) -> None:
    clock = ManualClock()
    leadership = _leadership(clock)
    acting = LeaderStepTracker(leadership)
    led: list[bool] = []

    def work() -> None:
        for _ in range(4):
            clock.seconds += 6
            if steps:
                acting.checkpoint()
            leadership.campaign()
            led.append(leadership.is_leader())

    acting.leader_only(work)()
    assert led == ([True] * 4 if steps else [True, True, False, False])


def test_expired_lease_skips_work_and_allows_reelection() -> None:
    clock = ManualClock()
    leadership = _leadership(clock)
    acting = LeaderStepTracker(leadership)
    acting.leader_only(lambda: None)()
    clock.seconds += 60
    calls: list[int] = []
    acting.leader_only(lambda: calls.append(1))()
    assert calls == []
    leadership.campaign()
    assert leadership.is_leader()


@pytest.mark.parametrize(("failing", "ran"), [("epoch", ["epoch"]), ("sweep", ["epoch", "sweep", "audit", "measure"])])
def test_task_of_every_pass_blocks_later_ones_only_as_a_prerequisite(failing: str, ran: list[str]) -> None:
    calls = Calls()
    calls.fail[failing] = Unavailable("timeout")
    with pytest.raises(Unavailable):
        _make_scheduler(calls, ManualClock(), FakeEpochTracker(), [True])()
    assert calls.taken() == ran


@pytest.mark.parametrize(("was_leader", "seconds", "leads"), [(True, 14, True), (True, 15, False), (False, 0, False)])
def test_only_a_leader_campaigns_without_a_store_and_for_one_lease(was_leader: bool, seconds: int, leads: bool) -> None:
    clock = ManualClock()
    since: float | None = None
    leadership = Leadership(Lease(), "a", clock=clock, lease=timedelta(seconds=15), cut_off_since=lambda: since)
    if was_leader:
        leadership.campaign()
    since = clock.boottime()
    clock.seconds += seconds
    leadership.campaign()
    assert (leadership.is_leader(), leadership.was_cut_off) == (leads, not leads)
