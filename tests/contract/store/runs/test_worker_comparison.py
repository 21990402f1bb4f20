"""Test the facts, the trials and the evidence that the store has for a worker's breaker."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from unittest.mock import ANY

import pytest

from oah.core.model.dispatch.lane import Lane
from oah.core.model.runs.step import StepKind
from oah.core.policy.dispatch.circuits import find_worker_circuit
from oah.ports.store.runs.steps import NewStep, RunCaller
from oah.ports.store.types import StartedRun
from tests.support.harnesses.store_driver import fence_of
from tests.support.samples.breakers import session_value, worker_failure


class FailingWorker:
    """The worker `w.1`, whose breaker is open."""

    def __init__(self, driver):
        self.driver = driver
        self.breakers = driver.store.breakers
        self.open("w.1")

    def open(self, worker, **session):
        for name in "abc":
            assert not self.breakers.record_failure(worker_failure(name, datetime.now(UTC), worker, **session))

    def queue(self, name, session=None, **run):
        self.driver.store.sessions.create_session(session_value(name, **session or {}))
        return self.driver.submit(name, **run)

    def read(self):
        self.breakers.advance_breakers(is_enabled=True)
        return next(iter(self.breakers.read_worker_breakers("w.1")), (None, None))


@pytest.fixture
def worker(store_driver):
    return FailingWorker(store_driver)


def test_comparison_has_only_the_workers_and_runs_of_the_same_lane(worker, store_driver):
    other = {"lane": Lane("gpu", "coder")}
    worker.open("failing.1")
    worker.open("other.1", **other)
    for name, session in (("peer", {}), ("other", other)):
        worker.queue(name, session)
        store_driver.start(name, worker=f"{name}.1")
    worker.queue("unrelated", other, deadline_at=datetime(2200, 1, 1, tzinfo=UTC))
    _, seen = worker.read()
    assert (seen.failing, seen.trying, seen.has_waiting_run) == ({"w.1", "failing.1"}, {"peer.1"}, False)
    worker.queue("x")
    assert worker.read()[1] == replace(seen, now=ANY, has_waiting_run=True, has_lone_run=True)


def test_start_timeout_makes_a_run_urgent_only_until_its_first_start(worker, store_driver):
    worker.queue("x", start_timeout=timedelta(hours=1))
    assert worker.read()[1].has_limited_run
    store_driver.start("x")
    store_driver.recover(store_driver.owner("x"))
    _, seen = worker.read()
    assert (seen.has_waiting_run, seen.has_limited_run, seen.has_lone_run) == (True, False, False)


def test_waiting_child_is_urgent(worker, store_driver):
    parent = worker.queue("lead")
    store_driver.start("lead")
    worker.queue("child", parent_run_id=parent.id)
    assert worker.read()[1].has_limited_run


def test_trial_is_the_newest_run_that_has_not_failed_and_no_session_is_held(worker, store_driver):
    run, *_ = map(worker.queue, ("old", "new", "failed"))
    store_driver.store.attempts.release([fence_of(store_driver.start("failed"))])
    breaker, _ = worker.read()
    assert breaker.trials == ("new",)
    assert worker.breakers.hold_sessions(after=None, limit=9) == ([], None)
    assert store_driver.store.wait_reasons.get_wait_details([run.id])[run.id].worker_breakers == (breaker,)
    assert isinstance(store_driver.start("old", worker="peer.1"), StartedRun)


def test_start_says_whether_the_workspace_has_an_open_breaker(worker, store_driver):
    worker.queue("x")
    assert store_driver.start("x", worker="peer.1").may_have_open_breaker
    worker.breakers.close_breaker(worker.read()[0].circuit.id, None, by="test")
    worker.queue("y")
    assert not store_driver.start("y", worker="peer.1").may_have_open_breaker


@pytest.mark.parametrize("evidence", ["tool call", "success"])
@pytest.mark.parametrize("name", ["w.1", "peer.1"])
def test_working_agent_closes_its_workers_breaker_and_outdoes_a_peers(worker, store_driver, name, evidence):
    worker.queue("x")
    started = store_driver.start("x", worker=name)
    assert worker.read()[0].outdone is None
    if evidence == "tool call":
        store_driver.store.steps.begin_step(RunCaller(started.run.id), NewStep(StepKind.TOOL, "Bash"))
    else:
        worker.breakers.record_success([find_worker_circuit(started.session, name)], started.run.started_at)
    breaker, _ = worker.read()
    assert breaker is None if name == "w.1" else breaker.outdone


def test_breaker_of_one_dependency_lists_the_other_sessions_and_ignores_their_success(worker, store_driver):
    other = {"env": {"KEY": {"secret": "other"}}}
    worker.breakers.close_breaker(worker.read()[0].circuit.id, None, by="test")
    worker.open("w.1", has_dependency=True)
    for name, session in (("same", {}), ("other", other), ("w.1", other), ("peer.1", other)):
        worker.queue(name, session)
    for name in ("w.1", "peer.1"):
        started = store_driver.start(name, worker=name)
        store_driver.store.steps.begin_step(RunCaller(started.run.id), NewStep(StepKind.TOOL, "Bash"))
    breaker, seen = worker.read()
    assert (breaker.trials, breaker.outdone, seen.others, seen.trying) == (("same",), None, ("other",), set())
    started = store_driver.start("same", worker="peer.1")
    store_driver.store.steps.begin_step(RunCaller(started.run.id), NewStep(StepKind.TOOL, "Bash"))
    breaker, seen = worker.read()
    assert (breaker.outdone.dependencies, seen.has_waiting_run) == (set(breaker.dependencies), False)
