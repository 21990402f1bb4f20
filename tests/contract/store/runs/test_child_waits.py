"""Test parking a parent run until its last child has ended."""

from __future__ import annotations

from datetime import timedelta

import pytest

from oah.core.model.ids import RunId, WorkerId
from oah.core.model.run import RunStatus
from oah.ports.store.commands import CommandKind
from oah.ports.store.protocol import RunFence
from oah.ports.store.steps import RunCaller, RunUpdateResult
from tests.support.store_driver import StoreDriver, fence_of

W = WorkerId("w.1")
PARENT = RunId("parent")


@pytest.fixture
def family(clerk: StoreDriver) -> RunFence:
    """A running parent with two queued children."""
    clerk.submit("s1", PARENT)
    fence = fence_of(clerk.start())
    for name in ("a", "b"):
        clerk.session(f"s{name}")
        clerk.submit(f"s{name}", name, parent_run_id=PARENT)
    return fence


def wait(clerk: StoreDriver, fence: RunFence, timeout: timedelta | None = None) -> RunUpdateResult:
    return clerk.store.steps.wait_run(
        RunCaller(PARENT, fence=fence, by="agent"), "child runs", timeout=timeout, children=True
    )


def end(clerk: StoreDriver, name: str) -> None:
    clerk.settle(clerk.start(f"s{name}", worker="w.2"))


def test_wait_parks_run_and_notifies_worker(clerk: StoreDriver, family: RunFence) -> None:
    told = wait(clerk, family)
    assert told.event_number and told.run.status is RunStatus.WAITING_TOOL
    assert clerk.owner().parked
    [command] = clerk.store.commands.take_commands(W)
    assert (command.kind, command.run_id, command.attempt, command.data) == (CommandKind.LEND, PARENT, 1, {"number": 1})
    assert wait(clerk, family).event_number == 0 and clerk.store.commands.take_commands(W) == []
    clerk.audit()


def test_parent_resumes_after_last_child(clerk: StoreDriver, family: RunFence) -> None:
    wait(clerk, family)
    end(clerk, "a")
    assert clerk.store.child_runs.filter_runs_with_live_children([PARENT, RunId("a")]) == {PARENT}
    assert clerk.store.questions.resume_answered(W, [(family, 1)]) == [None]
    end(clerk, "b")
    assert clerk.store.child_runs.filter_runs_with_live_children([PARENT]) == set()
    [resumed] = clerk.store.questions.resume_answered(W, [(family, 1)])
    assert resumed is not None and resumed.by == "children" and resumed.event_number
    assert clerk.run(PARENT).status is RunStatus.RUNNING and not clerk.owner().parked
    assert clerk.store.runs.list_steps(PARENT)[0].outcome == "completed"
    assert clerk.settle(family).applied
    clerk.audit()


def test_wait_without_live_children_is_noop(clerk: StoreDriver, family: RunFence) -> None:
    for name in ("a", "b"):
        end(clerk, name)
    told = wait(clerk, family)
    assert (told.event_number, told.run.status) == (0, RunStatus.RUNNING)
    assert clerk.store.commands.take_commands(W) == [] and clerk.store.runs.list_steps(PARENT) == []


def test_wait_ignores_children_in_parent_session(clerk: StoreDriver, family: RunFence) -> None:
    """Such a child is queued behind its parent, so waiting for it would deadlock."""
    clerk.submit("s1", "later", parent_run_id=PARENT)
    wait(clerk, family)
    for name in ("a", "b"):
        end(clerk, name)
    assert clerk.store.child_runs.filter_runs_with_live_children([PARENT]) == set()
    [resumed] = clerk.store.questions.resume_answered(W, [(family, 1)])
    assert resumed is not None and wait(clerk, family).run.status is RunStatus.RUNNING, "and it does not wait again"
    clerk.audit()


def test_early_resume_waits_for_slot(clerk: StoreDriver, family: RunFence) -> None:
    wait(clerk, family)
    told = clerk.store.steps.resume_run(RunCaller(PARENT, fence=family, by="agent"))
    assert told.run.status is RunStatus.WAITING_TOOL, "it has none yet"
    [resumed] = clerk.store.questions.resume_answered(W, [(family, 1)])
    assert resumed is not None and resumed.by == "agent"


def test_waiting_parent_can_settle(clerk: StoreDriver, family: RunFence) -> None:
    wait(clerk, family)
    assert clerk.settle(family).applied
    assert clerk.store.questions.resume_answered(W, [(family, 1)]) == [None]
    clerk.audit()
