"""Tests for stop requests and idle detection during a turn."""

from datetime import timedelta

import pytest

from oah.core.model.ids import SessionId
from oah.core.model.runs.run import ReadyClass, StopReason
from oah.core.model.runs.step import StepKind, StepOutcome, StepReport
from oah.core.model.runs.timeout import TimeoutReason
from oah.ports.store.protocol import StopRequest
from oah.worker.dispatch.settler import Settler
from oah.worker.execution.turn_control import AttemptControl
from oah.worker.state.assignments import Assignment
from oah.worker.state.lease_table import LeaseEntry, LeasePhase, LeaseTable
from tests.support.clock import ManualClock
from tests.support.harnesses.worker_components import build
from tests.support.mocks.worker_doubles import Scripted, ScriptedStore, context, fence, started

SECOND = timedelta(seconds=1)


class ControlHarness:
    def __init__(self) -> None:
        self.clock = ManualClock()
        self.clock.seconds = 100.0
        self.marks = 0
        self.table = LeaseTable(lease=6 * SECOND, margin=SECOND)
        self.fence = fence()
        made = started(self.fence.session_id, self.fence.token)
        self.entry: LeaseEntry = self.table.record_start(made, self.fence.token, begun_at=90.0)
        assert self.entry.fence is not None
        self.fence = self.entry.fence
        assignment = Assignment(made, self.fence, ReadyClass.INTERACTIVE)
        parts = context(ScriptedStore(), Scripted(), clock=self.clock)
        settler = build(Settler, parts, self.table, None)
        self.control = AttemptControl(
            assignment,
            self.entry,
            settler,
            self.clock,
            store=None,
            secrets=None,
            output_limit=100,
            refresh_deadlines=self.refresh_deadlines,
        )

    def refresh_deadlines(self) -> None:
        self.marks += 1

    def marked(self, at: float, idle_for: timedelta | None = None) -> None:
        session = SessionId(self.fence.session_id)
        self.table.record_activity({} if idle_for is None else {session: idle_for}, begun_at=at)
        self.table.apply_mark([(session, self.fence.token)], frozenset({session}), begun_at=at)


def test_idle_time_requires_confirmation_by_later_mark() -> None:
    harness = ControlHarness()
    assert harness.control.idle_for(5 * SECOND) is None
    assert harness.control.idle_for(5 * SECOND) is None
    assert harness.marks == 1
    harness.marked(99.9)
    assert harness.control.idle_for(5 * SECOND) is None
    harness.marked(100.5)
    harness.clock.seconds = 101.0
    assert harness.control.idle_for(6 * SECOND) == 6 * SECOND
    assert harness.control.idle_for(6 * SECOND) is None, "the next question is a new one"
    assert harness.marks == 2


def test_steps_reset_the_idle_time() -> None:
    harness = ControlHarness()
    for outcome in (None, StepOutcome.COMPLETED):
        harness.control.on_step(StepReport("call", StepKind.TOOL, "make", outcome))
        harness.clock.seconds += 2
        assert harness.control.idle_for(60 * SECOND) is None
        harness.marked(harness.clock.seconds)
        assert harness.control.idle_for(60 * SECOND) == 2 * SECOND


def test_activity_recorded_in_sql_reduces_idle_time() -> None:
    harness = ControlHarness()
    assert harness.control.idle_for(5 * SECOND) is None
    harness.marked(100.5, idle_for=2 * SECOND)
    harness.clock.seconds = 101.0
    assert harness.control.idle_for(6 * SECOND) == 2.5 * SECOND
    assert harness.control.idle_for(SECOND) is None
    harness.marked(102.0, idle_for=30 * SECOND)
    harness.clock.seconds = 102.0
    assert harness.control.idle_for(SECOND) == SECOND


@pytest.mark.parametrize(
    ("reason", "cancel", "overdue"),
    [
        (StopReason.CANCEL, True, None),
        (StopReason.INTERRUPT, True, None),
        (StopReason.STEP_TIMEOUT, False, TimeoutReason.STEP),
        (StopReason.MODEL_TIMEOUT, False, TimeoutReason.MODEL),
        (StopReason.WAIT_TIMEOUT, False, TimeoutReason.WAIT),
    ],
)
def test_timeout_stop_is_distinct_from_cancel(reason: StopReason, cancel: bool, overdue: TimeoutReason | None) -> None:
    harness = ControlHarness()
    assert (harness.control.cancel_requested(), harness.control.overdue()) == (False, None)
    stop = StopRequest(harness.fence, reason, "somebody")
    assert harness.table.request_stop(stop)
    assert not harness.table.request_stop(stop)
    assert (harness.control.cancel_requested(), harness.control.overdue()) == (cancel, overdue)


def test_stop_for_other_attempt_is_ignored() -> None:
    harness = ControlHarness()
    assert not harness.table.request_stop(StopRequest(fence(2), StopReason.CANCEL))
    assert harness.entry.phase is LeasePhase.RUNNING and not harness.entry.cancel_requested
