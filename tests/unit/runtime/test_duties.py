"""Test the order, the failures, the delays and the hang detection of the leader's duties."""

from datetime import timedelta

import pytest

from oah.errors import Broken, EpochMismatch, Unavailable
from oah.runtime.duties import REST_PERIOD, Duty, DutyRunner, DutyThread
from oah.runtime.leadership import Leadership
from tests.support.clock import ManualClock

SECOND = timedelta(seconds=1)
ESSENTIAL = DutyThread("essential", is_essential=True)
OPTIONAL = DutyThread("optional")
PERIODS = {"epoch": 1, "sweep": 1, "audit": 15, "measure": 5}


class Lease:
    """Uncontested leader lease."""

    def acquire_leadership(self, holder: str, *, lease: timedelta) -> bool:
        return True

    def resign(self, holder: str) -> None: ...


class Leader:
    """A leader with four duties on one thread. `work` has the functions that they call."""

    def __init__(self, thread=ESSENTIAL, **work):
        self.clock = ManualClock()
        self.leadership = Leadership(Lease(), "a", clock=self.clock, lease=15 * SECOND)
        self.leadership.campaign()
        self.work = work
        self.calls = []
        self.resting = set()
        duties = [self._declare(name, thread) for name in PERIODS]
        self.runner = DutyRunner(duties, self.leadership, self.clock, rests=lambda duty: duty.name in self.resting)

    def _declare(self, name, thread):
        def work(progress):
            self.calls.append(name)
            return self.work.get(name, lambda _: None)(progress)

        options = {"is_prerequisite": name == "epoch", "on_loss": lambda: self.calls.append(f"clear {name}")}
        return Duty(name, work, every=PERIODS[name] * SECOND, thread=thread, **options)

    def wait(self, seconds):
        self.clock.seconds += seconds
        self.leadership.campaign()

    def run(self, after=0):
        self.wait(after)
        self.calls = []
        self.runner()
        return self.calls

    def delay(self, name):
        return next(seconds for duty, seconds in self.runner.list_delays() if duty.name == name)


def fail_with(error):
    def work(progress):
        progress()
        raise error

    return work


def test_duties_run_at_once_and_then_at_their_periods():
    leader = Leader()
    assert leader.run() == list(PERIODS)
    assert leader.run(after=1) == ["epoch", "sweep"]
    assert leader.run(after=4) == ["epoch", "sweep", "measure"]
    assert leader.run(after=10) == list(PERIODS)
    leader.runner.restart()
    assert leader.run() == list(PERIODS)


@pytest.mark.parametrize(
    ("failing", "error", "first", "second"),
    [
        ("epoch", Unavailable, "epoch", "epoch sweep audit measure"),
        ("sweep", Unavailable, "epoch sweep audit measure", "epoch sweep"),
        ("sweep", EpochMismatch, "epoch sweep", "epoch sweep audit measure"),
        ("audit", Unavailable, "epoch sweep audit", "epoch sweep measure"),
    ],
)
def test_failing_duty_starves_no_other_and_keeps_leadership(failing, error, first, second):
    leader = Leader(**{failing: fail_with(error("failed"))})
    with pytest.raises(error):
        leader.run()
    assert leader.calls == first.split()
    leader.work.clear()
    assert leader.run(after=1) == second.split()
    leader.wait(30)
    assert leader.leadership.is_leader()


@pytest.mark.parametrize("error", [KeyError, Broken])
def test_bug_stops_only_an_essential_thread(error, caplog):
    with pytest.raises(error):
        Leader(sweep=fail_with(error("bug"))).run()
    leader = Leader(OPTIONAL, sweep=fail_with(error("bug")))
    with pytest.raises(Unavailable, match="the duty sweep failed"):
        leader.run()
    assert leader.calls == list(PERIODS)
    assert "Traceback" in caplog.text
    assert leader.run() == ["epoch"]


def test_expired_lease_skips_the_duties_and_allows_reelection():
    leader = Leader()
    leader.clock.seconds += 60
    leader.runner()
    assert leader.calls == []
    assert leader.run() == list(PERIODS)


@pytest.mark.parametrize(
    ("thread", "reports", "leads", "delay"),
    [(ESSENTIAL, True, True, 6), (ESSENTIAL, False, False, 23), (OPTIONAL, True, True, 6), (OPTIONAL, False, True, 23)],
)
def test_leader_resigns_only_if_essential_work_makes_no_progress(thread, reports, leads, delay):
    delays = []

    def work(progress):
        for _ in range(4):
            if reports:
                progress()
            leader.wait(6)
        delays.append(leader.delay("sweep"))

    leader = Leader(thread, sweep=work)
    assert leader.run() == (list(PERIODS) if leads else ["epoch", "sweep", "clear sweep"])
    assert (leader.leadership.is_leader(), delays) == (leads, [delay])


def test_delay_grows_through_failures_until_a_success():
    leader = Leader(sweep=fail_with(Unavailable("down")))
    for _ in range(3):
        with pytest.raises(Unavailable):
            leader.run(after=10)
    assert (leader.delay("sweep"), leader.delay("epoch")) == (20, 0)
    leader.work.clear()
    leader.run()
    assert leader.delay("sweep") == 0


@pytest.mark.parametrize(("result", "delay"), [(None, None), (7, None), (0 * SECOND, 0 * SECOND), (SECOND, SECOND)])
def test_duty_can_set_the_delay_before_the_next_pass(result, delay):
    assert Leader(sweep=lambda _: result).runner() == delay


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


def test_resting_duty_runs_once_in_each_rest_period_and_is_not_late():
    leader = Leader()
    leader.run()
    leader.resting = {"sweep"}
    calls = [name for _ in range(60) for name in leader.run(after=1)]
    assert (calls.count("sweep"), calls.count("epoch")) == (2, 60)
    leader.run(after=10)
    assert leader.delay("sweep") == 0
    leader.resting = set()
    assert "sweep" in leader.run()


def test_thread_sleeps_only_if_all_its_duties_rest():
    leader = Leader()
    leader.resting = {"sweep"}
    assert leader.runner() is None
    leader.resting = set(PERIODS)
    leader.wait(10)
    assert leader.runner() == REST_PERIOD - 10 * SECOND


def test_resting_duty_that_has_more_to_do_continues():
    leader = Leader(sweep=lambda _: timedelta(0))
    leader.resting = set(PERIODS)
    leader.run()
    assert leader.run() == ["sweep"]
