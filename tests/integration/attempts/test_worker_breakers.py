"""Test how a worker applies its open breaker to its claims."""

from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest

from oah.core.model.dispatch.breaker import ANY_SESSION, AvoidedRuns
from oah.core.policy.dispatch.breaker import Withdrawal
from oah.core.policy.dispatch.circuits import find_worker_circuit
from oah.worker.avoided_work import AvoidedWork
from oah.worker.execution.worker_breakers import WorkerBreakers
from tests.support.samples.breakers import LANE, session_value, worker_failure, worker_value
from tests.support.servers.servers_redis import FakeServer


class FailingWorker:
    """The breakers of the worker `w.1`, whose disk is `here`."""

    def __init__(self, store, broker):
        self.avoided = AvoidedWork()
        self.breakers = WorkerBreakers(
            "w.1", "here", store=store, broker=broker, avoided=self.avoided, on_change=lambda: None
        )
        self._store = store
        self._broker = broker

    def add_peer(self, **fields):
        self._broker.heartbeat(worker_value(**fields), ttl=timedelta(days=1))

    def fail(self, times, *, has_limit=False):
        for number in range(times):
            failure = worker_failure(f"s{number}", datetime(2020, 1, 1, tzinfo=UTC))
            result = self.breakers.add_failure(failure, has_limit=has_limit)
        return result

    def succeed_on(self, worker):
        self._store.record_success([find_worker_circuit(session_value(), worker)], datetime(2200, 1, 1, tzinfo=UTC))
        self.breakers()


@pytest.fixture
def worker(store):
    with closing(FakeServer().broker()) as broker:
        yield FailingWorker(store.breakers, broker)


@pytest.mark.parametrize(
    ("peer", "withdrawal", "lanes"),
    [
        ({}, Withdrawal.PORTABLE, [LANE]),
        ({"storage_id": "here"}, Withdrawal.ALL, [LANE, LANE.with_host("here")]),
        ({"busy": 4}, Withdrawal.NONE, []),
    ],
)
def test_third_failure_leaves_the_work_to_a_peer_with_room(worker, peer, withdrawal, lanes):
    worker.add_peer(**peer)
    assert worker.fail(2) == (Withdrawal.NONE, False)
    assert worker.fail(1) == (withdrawal, False)
    assert worker.avoided.claims == tuple(AvoidedRuns(lane, "default") for lane in lanes)
    worker.breakers.close_all()
    assert not worker.avoided.claims


def test_only_a_run_without_a_limit_waits_for_a_full_peer_that_has_done_better(worker):
    worker.add_peer(busy=4)
    worker.fail(3)
    worker.succeed_on("peer.1")
    assert worker.fail(1) == (Withdrawal.PORTABLE, True)
    assert worker.fail(1, has_limit=True) == (Withdrawal.NONE, False)


def test_idle_worker_takes_one_trial_and_its_success_ends_the_restraint(worker):
    worker.add_peer()
    worker.fail(3)
    worker.succeed_on("peer.1")
    assert worker.avoided.claims == (AvoidedRuns(LANE, "default", ANY_SESSION),)
    worker.avoided.record_claim()
    assert worker.avoided.claims == (AvoidedRuns(LANE, "default"),)
    worker.succeed_on("w.1")
    assert not worker.avoided.claims
