"""Test parking a parent run until its last child has ended."""

from datetime import timedelta

import pytest

from oah.core.model.ids import RunId, WorkerId
from oah.core.model.runs.run import RunStatus
from oah.ports.store.fleet.commands import CommandKind
from oah.ports.store.protocol import RunFence
from oah.ports.store.runs.steps import RunCaller, RunUpdateResult
from tests.support.harnesses.store_driver import StoreDriver, fence_of

W = WorkerId("w.1")
PARENT = RunId("parent")


@pytest.fixture
def family(store_driver: StoreDriver) -> RunFence:
    """A running parent with two queued children."""
    store_driver.submit("s1", PARENT)
    fence = fence_of(store_driver.start())
    for name in ("a", "b"):
        store_driver.session(f"s{name}")
        store_driver.submit(f"s{name}", name, parent_run_id=PARENT)
    return fence


def wait(store_driver: StoreDriver, fence: RunFence, timeout: timedelta | None = None) -> RunUpdateResult:
    return store_driver.store.steps.wait_run(
        RunCaller(PARENT, fence=fence, by="agent"), "child runs", timeout=timeout, children=True
    )


def end(store_driver: StoreDriver, name: str) -> None:
    store_driver.settle(store_driver.start(f"s{name}", worker="w.2"))


def test_wait_parks_run_and_notifies_worker(store_driver: StoreDriver, family: RunFence) -> None:
    reply = wait(store_driver, family)
    assert reply.event_number and reply.run.status is RunStatus.WAITING_TOOL
    assert store_driver.owner().parked
    [command] = store_driver.store.commands.take_commands(W)
    assert (command.kind, command.run_id, command.attempt, command.data) == (CommandKind.LEND, PARENT, 1, {"number": 1})
    assert wait(store_driver, family).event_number == 0 and store_driver.store.commands.take_commands(W) == []
    store_driver.audit()


def test_parent_resumes_after_last_child(store_driver: StoreDriver, family: RunFence) -> None:
    wait(store_driver, family)
    end(store_driver, "a")
    assert store_driver.store.child_runs.filter_runs_with_live_children([PARENT, RunId("a")]) == {PARENT}
    assert store_driver.store.questions.resume_answered(W, [(family, 1)]) == [None]
    end(store_driver, "b")
    assert store_driver.store.child_runs.filter_runs_with_live_children([PARENT]) == set()
    [resumed] = store_driver.store.questions.resume_answered(W, [(family, 1)])
    assert resumed is not None and resumed.by == "children" and resumed.event_number
    assert store_driver.run(PARENT).status is RunStatus.RUNNING and not store_driver.owner().parked
    assert store_driver.store.runs.list_steps(PARENT)[0].outcome == "completed"
    assert store_driver.settle(family).applied
    store_driver.audit()


def test_wait_without_live_children_is_noop(store_driver: StoreDriver, family: RunFence) -> None:
    for name in ("a", "b"):
        end(store_driver, name)
    reply = wait(store_driver, family)
    assert (reply.event_number, reply.run.status) == (0, RunStatus.RUNNING)
    assert store_driver.store.commands.take_commands(W) == [] and store_driver.store.runs.list_steps(PARENT) == []


def test_wait_ignores_children_in_parent_session(store_driver: StoreDriver, family: RunFence) -> None:
    """Such a child is queued behind its parent, so waiting for it would deadlock."""
    store_driver.submit("s1", "later", parent_run_id=PARENT)
    wait(store_driver, family)
    for name in ("a", "b"):
        end(store_driver, name)
    assert store_driver.store.child_runs.filter_runs_with_live_children([PARENT]) == set()
    [resumed] = store_driver.store.questions.resume_answered(W, [(family, 1)])
    assert resumed is not None and wait(store_driver, family).run.status is RunStatus.RUNNING
    store_driver.audit()


def test_early_resume_waits_for_slot(store_driver: StoreDriver, family: RunFence) -> None:
    wait(store_driver, family)
    reply = store_driver.store.steps.resume_run(RunCaller(PARENT, fence=family, by="agent"))
    assert reply.run.status is RunStatus.WAITING_TOOL
    [resumed] = store_driver.store.questions.resume_answered(W, [(family, 1)])
    assert resumed is not None and resumed.by == "agent"


def test_waiting_parent_can_settle(store_driver: StoreDriver, family: RunFence) -> None:
    wait(store_driver, family)
    assert store_driver.settle(family).applied
    assert store_driver.store.questions.resume_answered(W, [(family, 1)]) == [None]
    store_driver.audit()
