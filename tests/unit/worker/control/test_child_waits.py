"""Tests for slot lending by runs that wait for their children."""

import threading
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from oah.core.model.dispatch.lane import Lane
from oah.core.model.runs.run import ReadyClass
from oah.core.policy.dispatch.claim_order import ClaimOrderRules
from oah.errors import EpochMismatch, Unavailable
from oah.ports.broker.protocol import ClaimedSession, ClaimReply, TargetPlacement
from oah.ports.store.fleet.commands import CommandKind, WorkerCommand
from oah.ports.store.runs.questions import ResumedAnswer
from oah.worker.capacity.slots import Slots
from oah.worker.control.child_waits import ChildWaitHandler
from oah.worker.dispatch.claimer import Claimer
from oah.worker.state.assignments import Assignment
from oah.worker.state.lease_table import LeasePhase, LeaseTable
from oah.worker.state.waiting_runs import WaitingRuns
from tests.support.clock import ManualClock
from tests.support.harnesses.worker_components import build, build_shares
from tests.support.mocks.worker_doubles import WORKER, Scripted, ScriptedStore, context, fence, started
from tests.support.waiting import eventually

F = fence()
LANE = Lane("default", "noop")
LEASE = timedelta(seconds=30)


class LendingHarness:
    """One slot with a run whose turn the test ends."""

    def __init__(self, **store: Any) -> None:
        self.table = LeaseTable(lease=timedelta(seconds=30), margin=timedelta(seconds=5))
        self.table.register_claim(F.token)
        self.table.apply_claim(
            F.token, [ClaimedSession(F.session_id, F.token, False, ReadyClass.INTERACTIVE)], sent_at=0.0
        )
        run = started(F.session_id, F.token)
        self.entry = self.table.record_start(run, F.token, begun_at=0.0)
        assert self.entry.fence is not None
        self.fence = self.entry.fence
        self.assignment = Assignment(run, self.fence, ReadyClass.INTERACTIVE)
        self.over = threading.Event()
        self.store = ScriptedStore(
            get_open_waits=[{}], filter_runs_with_live_children=[{self.fence.run_id}], check=[None], **store
        )
        self.broker = Scripted(ensure=[[]], free=[[]], claim=[self.claimed])
        self.context = context(self.store, self.broker, clock=ManualClock())
        self.waiting = build(WaitingRuns, self.context, self.table)
        self.crashes: list[BaseException] = []
        self.slots = Slots(1, execute=self.execute, freed=lambda: None, crashed=self.crashes.append)
        self.freed = 0
        self.lending = build(ChildWaitHandler, self.context, self.table, self.slots, self.waiting, freed=self.count)
        self.claimer = build(Claimer, self.context, self.table, self.slots, wake=lambda: None, waiting=self.waiting)
        self.requests: list[Any] = []
        self.slots.start()
        self.slots.assign(self.assignment)

    def execute(self, assignment: Assignment) -> None:
        if assignment is self.assignment:
            self.over.wait(20)
        self.waiting.remove_child_wait(assignment)

    def count(self) -> None:
        self.freed += 1

    def claimed(self, epoch: Any, request: Any) -> ClaimReply:
        self.requests.append(request)
        return ClaimReply((ClaimedSession(F.session_id, F.token, True, ReadyClass.RESUME),), False, None, timedelta(0))

    def lend(self, attempt: int = 1) -> None:
        data = {"number": 4}
        self.lending.lend(WorkerCommand(1, WORKER, CommandKind.LEND, "agent", self.fence.run_id, attempt, data))

    def children_end(self) -> None:
        self.store.answers["get_open_waits"] = [{self.fence.run_id: SimpleNamespace(data={"children": True}, number=4)}]
        self.store.answers["filter_runs_with_live_children"] = [set()]


@pytest.fixture
def harness() -> Any:
    made = LendingHarness(resume_answered=[[ResumedAnswer("", "children", 9)]])
    yield made
    made.over.set()
    eventually(lambda: made.slots.working == [], within=5, description="the turn is over")
    assert made.crashes == []


def test_a_lent_slot_takes_another_run_at_once(harness: LendingHarness) -> None:
    assert harness.slots.idle == 0
    harness.lend()
    assert (harness.slots.idle, harness.slots.busy, harness.freed) == (1, 0, 1)
    assert harness.slots.working == [harness.assignment]
    assert harness.entry.phase is LeasePhase.WAITING
    ((_, (_, [free]), _),) = harness.broker.calls
    assert (free.session_id, free.token, free.target) == (F.session_id, F.token, TargetPlacement.PARKED)
    other = Assignment(started(fence(2).session_id, F.token), fence(2), ReadyClass.SUBAGENT)
    harness.slots.assign(other)
    eventually(lambda: harness.slots.working == [harness.assignment], within=5, description="the other one has run")
    assert harness.slots.idle == 1


def test_duplicate_stale_or_late_lend_is_ignored(harness: LendingHarness) -> None:
    harness.lend(attempt=2)
    assert harness.slots.idle == 0
    harness.lend()
    harness.lend()
    assert (harness.slots.idle, harness.freed) == (1, 1)
    harness.over.set()
    eventually(lambda: harness.slots.working == [], within=5, description="ended")
    assert (harness.slots.idle, harness.slots.used, len(harness.waiting)) == (1, 0, 0)
    harness.lend()
    assert harness.freed == 1


def test_broker_update_is_retried_until_success(harness: LendingHarness) -> None:
    harness.broker.answers["free"] = [Unavailable("away"), EpochMismatch("flushed"), []]
    for raises in (harness.lend, harness.lending):
        with pytest.raises(Unavailable):
            raises()
    assert harness.slots.idle == 1
    harness.lending()
    harness.lending()
    assert harness.broker.called("free") == 3


def test_parent_reclaims_slot_after_children_end(harness: LendingHarness) -> None:
    harness.lend()
    harness.lending()
    assert harness.broker.called("ensure") == 0
    harness.children_end()
    harness.lending()
    ((_, (_, [call]), _),) = [each for each in harness.broker.calls if each[0] == "ensure"]
    assert (call.session_id, call.ready_class) == (F.session_id, ReadyClass.RESUME)
    harness.claimer.notify_work()
    harness.claimer.step()
    assert harness.store.calls[-1][1] == (WORKER, [(harness.fence, 4)])
    assert (harness.slots.idle, harness.slots.busy, harness.entry.phase) == (0, 1, LeasePhase.RUNNING)
    assert len(harness.waiting) == 0 and harness.waiting.get_step_number(F.session_id) == 0


def test_parent_that_cannot_resume_is_parked_again(harness: LendingHarness) -> None:
    harness.store.answers["resume_answered"] = [[None]]
    harness.broker.answers["claim"] = [harness.claimed, ClaimReply((), False, None, timedelta(0))]
    harness.lend()
    harness.claimer.notify_work()
    harness.claimer.step()
    assert (harness.slots.idle, harness.entry.phase) == (1, LeasePhase.RESUMING)
    harness.claimer.step()  # updates the broker
    assert harness.entry.phase is LeasePhase.WAITING and harness.waiting.child_wait_count == 1


def list_classes(request: Any, workspace: str, weight: int = 1) -> set[ReadyClass]:
    return {each for _, each in request.order if (workspace, each, weight) not in request.barred}


def test_only_children_start_beyond_waiting_limit(harness: LendingHarness) -> None:
    """Otherwise waiting parents would fill the worker and their children could never start."""
    harness.lend()
    object.__setattr__(harness.context.rules, "waiting", 0)
    assert harness.claimer.new_run_capacity() == 1
    harness.claimer.notify_work()
    harness.claimer.step()
    assert list_classes(harness.requests[0], "default") == {ReadyClass.RESUME, ReadyClass.SUBAGENT}
    assert list_classes(harness.requests[0], "other") == set(ReadyClass)


@pytest.mark.parametrize(("idle", "want", "all_classes"), [(4, 3, True), (2, 1, True), (1, 1, False)])
def test_the_reserve_goes_to_subagents_alone(idle: int, want: int, *, all_classes: bool) -> None:
    requests: list[Any] = []

    def claim(epoch: Any, request: Any) -> ClaimReply:
        requests.append(request)
        return ClaimReply((), False, None, timedelta(0))

    made = context(
        ScriptedStore(check=[None]), Scripted(claim=[claim]), claim_rules=ClaimOrderRules(subagent_reserve=1)
    )
    slots: Any = SimpleNamespace(idle=idle, used=4 - idle, size=4, wait_picked_up=lambda timeout: None)
    claimer = build(
        Claimer, made, LeaseTable(lease=timedelta(seconds=30), margin=timedelta(seconds=5)), slots, wake=lambda: None
    )
    claimer.notify_work()
    claimer.step()
    [request] = requests
    classes = {ready_class for _, ready_class in request.order}
    assert request.want == want
    assert (ReadyClass.INTERACTIVE in classes) == all_classes and ReadyClass.SUBAGENT in classes


LIGHT, HEAVY = Lane("default", "light"), Lane("default", "heavy")


class OverLimitHarness:
    """Claimer with three waiting runs and a limit of one, leaving two of four slots. A heavy agent needs four."""

    answered, load = 0, 3

    def __init__(self, *, lent: int) -> None:
        self.child_wait_count = lent
        self.requests: list[Any] = []
        made = context(ScriptedStore(check=[None]), Scripted(claim=[self._claim]), lanes=(LIGHT, HEAVY))
        made = replace(made, rules=replace(made.rules, slots=4, waiting=1))
        self._rules = made.rules
        self.shares = build_shares((LIGHT, HEAVY), {"light": 1, "heavy": 4}.__getitem__, 4)
        slots = SimpleNamespace(idle=4, used=0, size=4, wait_picked_up=lambda timeout: None)
        waiting, table = self, LeaseTable(lease=LEASE, margin=LEASE / 6)
        parts: Any = {"waiting": waiting, "shares": self.shares, "wake": lambda: None}
        self.claimer = build(Claimer, made, table, slots, **parts)  # type: ignore[arg-type]

    def _claim(self, epoch: Any, request: Any) -> ClaimReply:
        self.requests.append(request)
        return ClaimReply((), False, None, timedelta(0))

    def compute_charges(self) -> dict[str, int]:
        return {"default": 2}

    def list_workspaces_with_parents(self) -> set[str]:
        return {"default"} if self.child_wait_count else set()


def test_heavy_children_start_despite_waiting_limit() -> None:
    crowd = OverLimitHarness(lent=1)
    crowd.claimer.notify_work()
    while crowd.claimer.pending() is not None:
        crowd.claimer.step()
    [request] = crowd.requests
    assert list_classes(request, "default", weight=4) == {ReadyClass.SUBAGENT, ReadyClass.RESUME}
    assert list_classes(request, "default", weight=1) == set(ReadyClass)
    assert (request.want, request.slots) == (1, 4)
