"""Test when a worker that keeps failing leaves its work to a peer, and when it takes the work back."""

from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from oah.core.policy.dispatch.breaker import FAILURES_TO_OPEN, FIRST_INTERVAL
from oah.worker.avoided_work import AvoidedWork
from oah.worker.execution.avoider import Avoider
from tests.support.clock import ManualClock
from tests.support.samples.breakers import DELAY, LANE, worker_value
from tests.support.servers.servers_redis import FakeServer


class FailingWorker:
    """A worker's avoider, with one started run."""

    def __init__(self, driver, broker):
        self.clock = ManualClock()
        self.avoided = AvoidedWork()
        self.avoider = Avoider(
            "w.1",
            None,
            store=driver.store.breakers,
            broker=broker,
            clock=self.clock,
            avoided=self.avoided,
            max_delay=DELAY,
            on_change=lambda: None,
        )
        self._broker = broker
        driver.submit(driver.session("task", lane=LANE))
        self.started = driver.start("task")

    def add_peer(self, *, is_full=False):
        self._broker.heartbeat(worker_value(slots=4, busy=4 if is_full else 0), ttl=timedelta(days=1))

    def fail_repeatedly(self, **run):
        """Report enough failures for a comparison, and return whether the last run moves to the peer."""
        started = self._with_run(run)
        for _ in range(FAILURES_TO_OPEN):
            is_moved = self.avoider.add_failure(started, "provider_unavailable", None, lambda _: True)
        return bool(is_moved)

    def succeed(self, **run):
        self.avoider.add_success(self._with_run(run))

    def _with_run(self, fields):
        return replace(self.started, run=replace(self.started.run, **fields))


@pytest.fixture
def worker(store_driver):
    with closing(FakeServer().broker()) as broker:
        yield FailingWorker(store_driver, broker)


@pytest.mark.parametrize(("is_full", "moves"), [(False, True), (True, False)], ids=["free", "full"])
@pytest.mark.parametrize(
    "run", [{"deadline_at": datetime(2200, 1, 1, tzinfo=UTC)}, {"parent_run_id": "lead"}], ids=["deadline", "child"]
)
def test_urgent_run_moves_only_to_a_free_slot(worker, run, is_full, moves):
    worker.add_peer(is_full=is_full)
    assert worker.fail_repeatedly(**run) == moves
    assert bool(worker.avoided.claims) == moves


def test_ordinary_run_waits_for_a_full_peer(worker):
    worker.add_peer(is_full=True)
    assert worker.fail_repeatedly()
    assert worker.avoided.claims == ((LANE, "default"),)


def test_only_a_success_that_began_during_the_streak_ends_it(worker):
    worker.add_peer()
    worker.fail_repeatedly()
    since = worker.started.run.started_at
    worker.succeed(started_at=since - timedelta(seconds=1))
    assert worker.avoided.claims
    worker.succeed(started_at=since + timedelta(seconds=1))
    assert worker.avoided == AvoidedWork()


def test_failures_of_attempts_in_progress_do_not_delay_the_next_try(worker):
    worker.add_peer()
    worker.fail_repeatedly()
    worker.clock.seconds += FIRST_INTERVAL.total_seconds() - 1
    worker.fail_repeatedly()
    worker.avoider()
    assert worker.avoided.claims
    worker.clock.seconds += 1
    worker.avoider()
    assert not worker.avoided.claims
