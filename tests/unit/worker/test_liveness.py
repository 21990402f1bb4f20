"""Tests for worker liveness, which depends on loop progress and not on external services."""

import threading
from collections.abc import Iterator
from datetime import timedelta

import pytest

from oah.errors import InDoubt, Unavailable
from oah.ports.store.protocol import NothingEligible
from oah.worker.dispatch_loop import DispatchLoop
from oah.worker.liveness import LivenessCheck
from tests.support import eventually
from tests.support.clock import ManualClock
from tests.support.harnesses.claimer_harness import ClaimerHarness, S
from tests.support.mocks.worker_doubles import ScriptedStore


class Duty:
    """Duty whose step blocks until the test releases it."""

    def __init__(self) -> None:
        self.due, self.hangs, self.free = False, threading.Event(), threading.Event()

    def pending(self) -> float | None:
        return 0.0 if self.due else None

    def step(self) -> None:
        self.due = False
        self.hangs.set()
        assert self.free.wait(60)


class LivenessHarness:
    """Separate settle and claim loops, as on PostgreSQL. Only the claim loop gets periodic hints."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.settler, self.claimer = DispatchLoop("settler"), DispatchLoop("claimer")
        self.settles, self.claims = Duty(), Duty()
        self.settler.add_tasks(self.settles)
        self.claimer.add_tasks(self.claims)
        self.alive = LivenessCheck(self.clock, [self.settler, self.claimer], limit=timedelta(seconds=60))

    def passed(self, seconds: float, *, hinted: bool = True) -> list[str]:
        """Advance the clock, optionally wake the claim loop, and return the liveness failures."""
        self.clock.seconds += seconds
        if hinted:
            turns = self.claimer.progress_count
            self.claimer.wake()
            eventually(lambda: self.claimer.progress_count > turns, within=5)
        return self.alive.stuck()


@pytest.fixture
def harness() -> Iterator[LivenessHarness]:
    made = LivenessHarness()
    assert made.alive.stuck() == []
    for engine in (made.settler, made.claimer):
        engine.start()
    eventually(lambda: made.settler.progress_count and made.claimer.progress_count, within=5)
    yield made
    for duty, engine in ((made.settles, made.settler), (made.claims, made.claimer)):
        duty.free.set()
        engine.stop(timedelta(0))
        assert engine.join(timedelta(seconds=5))
    made.clock.seconds += 1000
    assert made.alive.stuck() == []


def test_idle_worker_is_live_while_hints_arrive(harness: LivenessHarness) -> None:
    assert [harness.passed(59) for _ in range(5)] == [[]] * 5
    assert harness.passed(61, hinted=False) == ["the claimer loop has been stalled for 61 s"]
    assert harness.passed(1) == []


def test_hung_step_fails_liveness(harness: LivenessHarness) -> None:
    harness.claims.due = True
    harness.claimer.wake()
    assert harness.claims.hangs.wait(60)
    assert harness.passed(1, hinted=False) == [] and harness.passed(59, hinted=False) == []
    assert harness.passed(1, hinted=False) == ["the claimer loop has been stalled for 60 s"]
    harness.claims.free.set()
    eventually(lambda: harness.alive.stuck() == [], within=5)


def test_settler_may_idle_but_not_hang(harness: LivenessHarness) -> None:
    assert [harness.passed(100) for _ in range(3)] == [[]] * 3
    harness.settles.due = True
    harness.settler.wake()
    assert harness.settles.hangs.wait(60)
    assert harness.passed(1) == []
    assert harness.passed(60) == ["the settler loop has been stalled for 60 s"]


def test_in_doubt_start_reports_progress_during_sql_outage() -> None:
    """Agents can continue after the outage, so restarting the worker would kill them needlessly."""
    moved: list[int] = []
    unavailable = Unavailable("away")
    harness = ClaimerHarness(
        store=ScriptedStore(
            start=[InDoubt("cut")], resolve_in_doubt_start=[unavailable, unavailable, [NothingEligible(S)]]
        )
    )
    harness.claimer.starter.report_progress = lambda: moved.append(harness.store.called("resolve_in_doubt_start"))
    harness.claim()
    assert moved == [0, 1, 2]
