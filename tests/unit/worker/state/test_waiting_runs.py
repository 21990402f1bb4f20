"""Tests for parking, resuming and ending runs that wait for an answer."""

from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from oah.core.model.ids import WorkerId
from oah.core.model.runs.question import Choice, DialogKind, Question
from oah.core.model.runs.run import ReadyClass
from oah.errors import Conflict, EpochMismatch, Unavailable
from oah.ports.broker.protocol import ClaimedSession, ClaimReply, TargetPlacement
from oah.ports.store.runs.questions import RecordedQuestion, ResumedAnswer
from oah.services.dispatch.settle import SettleRuns
from oah.worker.dispatch.claimer import Claimer
from oah.worker.dispatch.question_recorder import QuestionRecorder
from oah.worker.state.assignments import Assignment, LeaseLost, SuspendedAttempt
from oah.worker.state.lease_table import LeasePhase, LeaseTable
from oah.worker.state.waiting_runs import WaitingRuns
from tests.support.clock import ManualClock
from tests.support.harnesses.worker_components import build
from tests.support.mocks.worker_doubles import (
    Scripted,
    ScriptedStore,
    context,
    fence,
    refused,
    settled,
    started,
    suspended,
)
from tests.support.waiting import eventually

QUESTION = Question(name="permission", kind=DialogKind.PERMISSION, text="may I?", choices=(Choice("1", "Yes"),))
F = fence()


class FakeAskingAgent:
    """Fake agent that is asking a question mid-turn."""

    def __init__(self) -> None:
        self.lives = self.shown = True
        self.closed = 0

    def is_alive(self) -> bool:
        return self.lives

    def has_pending_question(self) -> bool:
        return self.shown

    def close(self, grace: timedelta) -> bool:
        self.closed += 1
        return True


class WaitingHarness:
    """One session whose run waits for an answer."""

    def __init__(self, *, steps: Any = None, **store: Any) -> None:
        self.clock = ManualClock()
        self.table = LeaseTable(lease=timedelta(seconds=30), margin=timedelta(seconds=5))
        self.table.register_claim(F.token)
        self.table.apply_claim(
            F.token, [ClaimedSession(F.session_id, F.token, False, ReadyClass.INTERACTIVE)], sent_at=0.0
        )
        run = started(F.session_id, F.token)
        self.entry = self.table.record_start(run, F.token, begun_at=0.0)
        assert self.entry.fence is not None
        self.fence = self.entry.fence
        self.agent = FakeAskingAgent()
        agent: Any = self.agent
        self.assignment = Assignment(run, self.fence, ReadyClass.INTERACTIVE)
        self.assignment.suspended = suspended(agent, QUESTION, number=1)
        self.store = ScriptedStore(get_open_waits=[steps or {}], check=[None], **store)
        self.broker = Scripted(ensure=[[]], free=[[]], claim=[self.claimed])
        self.context = context(self.store, self.broker, clock=self.clock)
        self.request: Any = None
        self.waiting = build(WaitingRuns, self.context, self.table)
        self.finished: list[Assignment] = []
        self.hints = 0
        self.waiting.finish = self.finished.append
        self.waiting.on_work_ready = self.hint
        self.assigned: list[Assignment] = []
        slots: Any = SimpleNamespace(idle=2, used=0, assign=self.assigned.append, wait_picked_up=lambda timeout: None)
        self.claimer = build(Claimer, self.context, self.table, slots, wake=lambda: None, waiting=self.waiting)

    def hint(self) -> None:
        self.hints += 1

    def park(self) -> None:
        self.waiting.put(self.assignment)
        assert self.table.set_waiting(self.fence) is not None

    def claimed(self, epoch: Any, request: Any) -> ClaimReply:
        self.request = request
        return ClaimReply((ClaimedSession(F.session_id, F.token, True, ReadyClass.RESUME),), False, None, timedelta(0))

    def answer(self) -> None:
        self.store.answers["get_open_waits"] = [{self.fence.run_id: SimpleNamespace(data={"answer": {}}, number=1)}]


def test_resume_is_enqueued_only_after_answer() -> None:
    harness = WaitingHarness()
    harness.park()
    harness.waiting()
    assert harness.broker.called("ensure") == 0 and harness.waiting.resumable_count == 0
    harness.answer()
    harness.waiting()
    ((_, (_, [call]), _),) = harness.broker.calls
    assert (call.session_id, call.ready_class) == (F.session_id, ReadyClass.RESUME)
    assert (harness.hints, harness.waiting.resumable_count) == (1, 1)


def test_resume_is_reenqueued_until_claimed() -> None:
    harness = WaitingHarness()
    harness.park()
    harness.answer()
    harness.broker.answers["ensure"] = [EpochMismatch("flushed"), []]
    harness.waiting()
    assert harness.waiting.resumable_count == 0
    harness.waiting()
    harness.waiting()
    assert harness.broker.called("ensure") == 2
    harness.clock.seconds += 1.5
    harness.waiting()
    assert harness.broker.called("ensure") == 3
    harness.waiting.take(F.session_id)
    harness.waiting()
    assert harness.broker.called("ensure") == 3


@pytest.mark.parametrize("why", ["cancelled", "dead", "lost"])
def test_cancelled_dead_or_lost_run_finishes_once(why: str) -> None:
    harness = WaitingHarness()
    harness.park()
    harness.entry.cancel_requested = why == "cancelled"
    harness.agent.lives = why != "dead"
    if why == "lost":
        harness.assignment.stop(LeaseLost())
    harness.waiting()
    harness.waiting()
    eventually(lambda: harness.finished == [harness.assignment], within=5, description="ended")
    eventually(lambda: len(harness.waiting) == 0, within=5, description="no run is waiting")
    assert harness.waiting.take(F.session_id) is None


def test_dismissed_dialog_counts_as_terminal_answer() -> None:
    harness = WaitingHarness(answer_question=[WorkerId("w.1")])
    harness.park()
    harness.agent.shown = False
    harness.waiting()
    assert harness.store.called("answer_question") == 0
    harness.agent.shown = True
    harness.waiting()
    harness.agent.shown = False
    harness.waiting()
    assert harness.store.called("answer_question") == 0
    harness.waiting()
    assert harness.assignment.suspended.answered_at_terminal
    ((inside, number, text),) = [args for name, args, _ in harness.store.calls if name == "answer_question"]
    assert (inside.fence, inside.by, number, text) == (harness.fence, "terminal", 1, "")
    assert harness.broker.called("ensure") == 0
    harness.answer()
    harness.waiting()
    assert harness.broker.called("ensure") == 1


def test_first_answer_wins() -> None:
    harness = WaitingHarness(answer_question=[Conflict("answered", code="already_answered")])
    harness.park()
    harness.agent.shown = False
    harness.waiting()
    harness.waiting()
    harness.answer()
    harness.waiting()
    assert harness.broker.called("ensure") == 1 and harness.waiting.resumable_count == 1
    calls = harness.store.called("answer_question")
    harness.waiting()
    harness.waiting()
    assert harness.store.called("answer_question") == calls


def test_terminal_answer_resumes_without_input() -> None:
    harness = WaitingHarness(resume_answered=[[ResumedAnswer("", "terminal", 7)]])
    harness.park()
    harness.claimer.notify_work()
    harness.claimer.step()
    assert harness.assigned == [harness.assignment] and harness.assignment.suspended.answer is None
    assert harness.entry.phase is LeasePhase.RUNNING


def test_waiting_run_is_not_evicted_and_keeps_fence() -> None:
    harness = WaitingHarness()
    harness.park()
    assert harness.entry.phase is LeasePhase.WAITING and harness.entry.phase.parked
    assert not harness.table.unpark(F.session_id, F.token)
    assert harness.table.get_by_fence(harness.fence) is harness.entry


def test_answered_run_resumes_with_same_agent() -> None:
    harness = WaitingHarness(resume_answered=[[ResumedAnswer("1", "ann", 7)]])
    harness.park()
    harness.claimer.notify_work()
    harness.claimer.step()
    assert harness.assigned == [harness.assignment] and harness.assignment.suspended.answer == "1"
    assert harness.entry.phase is LeasePhase.RUNNING
    assert harness.store.calls[-1][1] == (WorkerId("w.1"), [(harness.fence, 1)])
    assert harness.broker.called("free") == 0


def test_run_that_ends_while_it_is_claimed_is_not_resumed(monkeypatch) -> None:
    harness = WaitingHarness(resume_answered=[[]])
    harness.park()
    monkeypatch.setattr(harness.table, "get_resuming_fence", lambda *_, reads=iter([harness.fence]): next(reads, None))
    harness.claimer.notify_work()
    harness.claimer.step()
    assert harness.assigned == [] and harness.broker.called("free") == 0


def test_unanswered_claimed_session_is_parked_again() -> None:
    harness = WaitingHarness(resume_answered=[[None]])
    harness.park()
    harness.claimer.notify_work()
    harness.claimer.step()
    assert harness.assigned == [] and harness.entry.phase is LeasePhase.RESUMING and harness.claimer.busy
    harness.claimer.intake.stopped = True
    harness.claimer.step()
    (free,) = next(args[1] for name, args, _ in harness.broker.calls if name == "free")
    assert (free.target, free.ready_class) == (TargetPlacement.PARKED, None)
    assert harness.entry.phase is LeasePhase.WAITING and harness.waiting.get_step_number(F.session_id) == 1


def test_store_outage_leaves_resume_pending() -> None:
    harness = WaitingHarness(resume_answered=[Unavailable("gone")])
    harness.park()
    harness.claimer.notify_work()
    harness.claimer.step()
    harness.claimer.intake.stopped = True
    harness.claimer.step()
    (free,) = next(args[1] for name, args, _ in harness.broker.calls if name == "free")
    assert (free.target, free.ready_class) == (TargetPlacement.PARKED, ReadyClass.RESUME)
    assert harness.waiting.get_step_number(F.session_id) == 1


@pytest.mark.parametrize("why", ["cordoned", "draining"])
def test_cordoned_or_draining_worker_claims_resumes(why: str) -> None:
    harness = WaitingHarness(resume_answered=[[ResumedAnswer("1", "ann", 7)]])
    setattr(harness.claimer.intake, why, True)
    harness.park()
    assert harness.claimer.claim_capacity() == 0
    harness.answer()
    harness.waiting()
    assert harness.claimer.claim_capacity() == 1 and harness.claimer.new_run_capacity() == 0
    harness.claimer.notify_work()
    harness.claimer.step()
    assert harness.request.resumes_only and harness.request.order == ()
    assert harness.assigned == [harness.assignment]


def test_waiting_runs_over_limit_are_charged_to_their_workspace() -> None:
    harness = WaitingHarness()
    assert harness.claimer.new_run_capacity() == 2
    object.__setattr__(harness.context.rules, "waiting", 0)
    harness.park()
    assert (harness.claimer.new_run_capacity(), harness.waiting.compute_charges()) == (2, {"default": 1})


def service(harness: WaitingHarness) -> SettleRuns:
    part: Any = harness.context
    return SettleRuns(part.store, part.broker, part.epochs, part.telemetry)


def test_fenced_question_closes_agent() -> None:
    harness = WaitingHarness(record_questions=[[RecordedQuestion(refused())]])
    ended: list[Any] = []
    asking = build(QuestionRecorder, harness.context, harness.table, harness.waiting, service(harness))
    asks = SuspendedAttempt(harness.assignment, harness.assignment.suspended)  # type: ignore[arg-type]
    assert asking.record_questions([asks], lambda fence, agent: ended.append(agent)) == []
    assert ended == [harness.agent] and len(harness.waiting) == 0


def test_recorded_question_parks_session() -> None:
    harness = WaitingHarness(record_questions=[[RecordedQuestion(settled(), 4)]])
    asking = build(QuestionRecorder, harness.context, harness.table, harness.waiting, service(harness))
    asks = SuspendedAttempt(harness.assignment, harness.assignment.suspended)  # type: ignore[arg-type]
    (ended,) = asking.record_questions([asks], lambda fence, agent: None)
    assert ended.parked and ended.waits and harness.waiting.get_step_number(F.session_id) == 4
    (recorded,) = harness.store.calls[-1][1][0]
    assert (recorded.fence, recorded.key, recorded.reason) == (harness.fence, "key", "permission: may I?")
    assert recorded.timeout == timedelta(days=1) and harness.entry.phase is LeasePhase.WAITING


@pytest.mark.parametrize(("result", "load"), [(settled(), 1), (refused(), 0)])
def test_run_counts_as_waiting_before_its_question_is_stored(result, load):
    harness = WaitingHarness()
    service = SimpleNamespace(record_questions=lambda questions: [RecordedQuestion(after=result, number=1)])
    recorder = build(QuestionRecorder, harness.context, harness.table, harness.waiting, service)
    item = SuspendedAttempt(harness.assignment, harness.assignment.suspended)
    recorder.announce(item)
    assert harness.waiting.load == 1
    recorder.record_questions([item], lambda fence, agent: None)
    assert harness.waiting.load == load
