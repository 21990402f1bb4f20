"""Tests for steer, input, kill and close commands."""

from collections.abc import Callable
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from oah.core.model.ids import SessionId
from oah.core.model.runs.run import ReadyClass
from oah.errors import NotFound, Unavailable
from oah.ports.broker.protocol import ClaimedSession
from oah.ports.store.fleet.commands import CommandKind, InputDelivery, WorkerCommand
from oah.ports.store.protocol import RunTransitionResult
from oah.worker.control import steering
from oah.worker.control.run_commands import RunCommandHandler
from oah.worker.state.assignments import Assignment, LeaseLost
from oah.worker.state.lease_table import LeaseTable
from tests.support.harnesses.worker_components import build
from tests.support.mocks.worker_doubles import WORKER, Scripted, ScriptedStore, context, fence, started
from tests.support.waiting import eventually

F = fence()


class CommandHarness:
    """Command handler with one running session."""

    def __init__(self, store: Any, agent: Any = None) -> None:
        self.table = LeaseTable(lease=timedelta(seconds=30), margin=timedelta(seconds=5))
        self.table.register_claim(F.token)
        self.table.apply_claim(
            F.token, [ClaimedSession(F.session_id, F.token, False, ReadyClass.INTERACTIVE)], sent_at=0.0
        )
        self.run = started(F.session_id, F.token)
        self.entry = self.table.record_start(self.run, F.token, begun_at=0.0)
        assert self.entry.fence is not None
        self.assignment = Assignment(self.run, self.entry.fence, ReadyClass.INTERACTIVE, agent=agent)
        self.ended: list[list[SessionId]] = []
        self.hints: list[Any] = []
        slots: Any = SimpleNamespace(working=[self.assignment])
        keeper: Any = SimpleNamespace(evict=self.ended.append)
        self.errands = build(RunCommandHandler, context(store, Scripted()), self.table, slots, keeper)
        self.errands.steering.on_events = self.hints.extend

    def command(self, kind: CommandKind, *, attempt: int | None = None, **data: Any) -> WorkerCommand:
        run = self.run.run
        return WorkerCommand(7, WORKER, kind, "me", run.id, run.attempt if attempt is None else attempt, data)

    def steer(self, **more: Any) -> None:
        self.errands(self.command(CommandKind.STEER, text="hello", **more))


def fake_steerable_agent(delivery: InputDelivery | Callable[[], InputDelivery]) -> Any:
    """Build a fake agent that records the text it receives."""
    typed: list[str] = []

    def say(text: str, timeout: timedelta, *, is_answer: bool = False) -> InputDelivery:
        typed.append(text)
        return delivery() if callable(delivery) else delivery

    return SimpleNamespace(steer=say, close=lambda grace: True, typed=typed)


def answered(store: ScriptedStore) -> list[Any]:
    """Wait for an acknowledgement and return all (command, delivery) pairs."""
    eventually(lambda: store.called("complete_command"), within=10, description="an answer")
    return [args for name, args, _ in store.calls if name == "complete_command"]


def test_steer_is_delivered_acknowledged_and_published() -> None:
    store, agent = ScriptedStore(complete_command=[12]), fake_steerable_agent(InputDelivery.DELIVERED)
    harness = CommandHarness(store, agent)
    harness.steer()
    assert answered(store) == [(7, InputDelivery.DELIVERED)] and agent.typed == ["hello"]
    eventually(lambda: harness.hints == [(F.session_id, 12)], within=5, description="the hint")


@pytest.mark.parametrize("why", ["attempt", "cancelled", "lost"])
def test_steer_misses_stale_cancelled_or_lost_attempt(why: str) -> None:
    store, agent = ScriptedStore(complete_command=[12]), fake_steerable_agent(InputDelivery.DELIVERED)
    harness = CommandHarness(store, agent)
    harness.entry.cancel_requested = why == "cancelled"
    if why == "lost":
        harness.assignment.stop(LeaseLost())
    harness.steer(attempt=harness.run.run.attempt + (why == "attempt"))
    assert answered(store) == [(7, InputDelivery.MISSED)] and agent.typed == []


def test_steer_waits_for_agent_startup() -> None:
    store, agent = ScriptedStore(complete_command=[12]), fake_steerable_agent(InputDelivery.UNVERIFIED)
    harness = CommandHarness(store)
    harness.steer()
    harness.assignment.agent = agent
    assert answered(store) == [(7, InputDelivery.UNVERIFIED)] and agent.typed == ["hello"]


def test_steer_is_missed_if_agent_never_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(steering, "AGENT_WAIT_SECONDS", -1.0)
    store = ScriptedStore(complete_command=[12])
    CommandHarness(store).steer()
    assert answered(store) == [(7, InputDelivery.MISSED)]


def test_acknowledgement_retry_does_not_resend_text() -> None:
    store, agent = (
        ScriptedStore(complete_command=[Unavailable("away"), 12]),
        fake_steerable_agent(InputDelivery.DELIVERED),
    )
    CommandHarness(store, agent).steer()
    eventually(lambda: store.called("complete_command") == 2, within=10, description="a second answer")
    assert agent.typed == ["hello"]


def test_agent_error_and_missing_command_are_tolerated() -> None:
    def breaks() -> InputDelivery:
        raise RuntimeError("broken terminal")

    store = ScriptedStore(complete_command=[NotFound("gone")])
    CommandHarness(store, fake_steerable_agent(breaks)).steer()
    assert answered(store) == [(7, InputDelivery.UNVERIFIED)]


@pytest.mark.parametrize(("event", "delivery"), [(9, InputDelivery.DELIVERED), (0, InputDelivery.MISSED)])
def test_input_is_delivered_only_if_run_was_resumed(event: int, delivery: InputDelivery) -> None:
    store = ScriptedStore(
        resume_run=[SimpleNamespace(event_number=event)], complete_input_command=[SimpleNamespace(event_number=0)]
    )
    agent = fake_steerable_agent(InputDelivery.DELIVERED)
    harness = CommandHarness(store, agent)
    harness.errands(harness.command(CommandKind.INPUT, text="yes"))
    eventually(lambda: store.called("complete_input_command"), within=10, description="an answer")
    [(args, named)] = [(args, named) for name, args, named in store.calls if name == "complete_input_command"]
    assert (args[1:], named) == ((7, delivery), {"resumed": bool(event)})
    assert agent.typed == (["yes"] if event else [])


def test_kill_applies_only_to_named_attempt() -> None:
    harness = CommandHarness(ScriptedStore())
    harness.errands(harness.command(CommandKind.KILL, attempt=99, after_ms=5))
    assert (harness.entry.cancel_requested, harness.entry.kill_after) == (False, None)
    harness.errands(harness.command(CommandKind.KILL, after_ms=1_500))
    assert (harness.entry.cancel_requested, harness.entry.kill_after) == (True, timedelta(seconds=1.5))
    again = harness.table.record_start(harness.run, F.token, begun_at=1.0)
    assert again.kill_after is None


def test_closed_session_keeps_agent_for_queued_runs() -> None:
    harness = CommandHarness(ScriptedStore())
    close = WorkerCommand(8, WORKER, CommandKind.CLOSE, "me", data={"session_id": F.session_id})
    harness.errands(close)
    eventually(
        lambda: harness.ended == [[F.session_id]],
        within=5,
        description="the parked agent is ended, should there be one",
    )
    harness.errands.on_parked(F.session_id, RunTransitionResult(True, ReadyClass.INTERACTIVE))
    harness.errands.on_parked(SessionId("another"), RunTransitionResult(True, None))
    assert len(harness.ended) == 1
    harness.errands.on_parked(F.session_id, RunTransitionResult(True, None))
    eventually(lambda: len(harness.ended) == 2, within=5, description="the last agent is ended")
    harness.errands(WorkerCommand(9, WORKER, CommandKind.CLOSE, "me", data={"session_id": "not ours"}))
    assert len(harness.ended) == 2
