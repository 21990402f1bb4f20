"""Tests for session affinity to the worker with the warm agent."""

from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from oah.core.model.ids import SessionId
from oah.core.model.sessions.session import HoldReason
from oah.core.policy.fleet.pressure import Pressure
from oah.worker.dispatch.warm_agent_evictor import MAX_BLOCKED_WINDOWS, MAX_HELD_SHELLS, WarmAgentEvictor
from oah.worker.rules import ProfileRules
from oah.worker.state.lease_table import LeaseTable
from oah.worker.state.warm_agents import WarmAgents
from tests.support.clock import ManualClock
from tests.support.harnesses.worker_components import build, queued_session
from tests.support.mocks.worker_doubles import Scripted, ScriptedStore, WarmAgent, context, fence

CALLED, IDLE = fence(1), fence(2)
WINDOW = 2.0


class AffinityHarness:
    """Two warm agents, the first of which has a queued run."""

    def __init__(self, *, has_process_state: bool = False, capacity: int = 9, others=(), **queue: Any) -> None:
        self.clock = ManualClock()
        waits = queued_session(CALLED.session_id, **queue)
        nothing = queued_session(IDLE.session_id, ready_class=None, queued_count=0)
        self.store = ScriptedStore(get_queued_sessions=[[waits, nothing, *others]])
        rules = ProfileRules(has_process_state=has_process_state)
        self.context = context(self.store, Scripted(), clock=self.clock, profile=lambda name: rules)
        slots: Any = SimpleNamespace(idle=0)
        settler: Any = Scripted(ended=[None])
        self.slots = slots
        self.keeper = build(
            WarmAgentEvictor,
            self.context,
            LeaseTable(lease=timedelta(seconds=30), margin=timedelta(seconds=5)),
            slots,
            settler,
        )
        self.ended: list[SessionId] = []
        self.keeper.warm_agents = WarmAgents(
            capacity=capacity,
            idle=timedelta(hours=1),
            clock=self.clock,
            ended=lambda warm, empty: self.ended.append(warm.session_id),
        )
        for each in (CALLED, IDLE):
            self.keeper.warm_agents.put(each.session_id, each.token, WarmAgent())  # type: ignore[arg-type]
        for each in others:
            self.keeper.warm_agents.put(each.session_id, CALLED.token, WarmAgent())

    def after(self, seconds: float) -> list[SessionId]:
        """Advance the clock, run one pass and return the sessions handed off."""
        self.clock.seconds += seconds
        self.keeper()
        found, self.ended = self.ended, []
        return found


@pytest.fixture
def harness() -> AffinityHarness:
    return AffinityHarness()


def test_full_worker_keeps_session_for_affinity_window(harness: AffinityHarness) -> None:
    assert harness.after(0) == harness.after(WINDOW - 0.1) == []
    assert harness.after(0.2) == [CALLED.session_id]


@pytest.mark.parametrize("idle", [0, 1], ids=["full", "capped"])
def test_shell_keeps_its_process_while_its_run_waits(idle: int) -> None:
    harness = AffinityHarness(has_process_state=True)
    harness.slots.idle = idle
    assert not any(harness.after(WINDOW) for _ in range(2 * MAX_BLOCKED_WINDOWS))
    assert harness.after(7200) == [IDLE.session_id]
    harness.keeper.is_accepting = lambda: False
    assert harness.after(0) == [CALLED.session_id]


def test_waiting_shell_does_not_count_against_the_capacity() -> None:
    assert AffinityHarness(has_process_state=True, capacity=1).after(0) == []
    assert AffinityHarness(has_process_state=True, capacity=0).after(0) == [IDLE.session_id]


@pytest.mark.parametrize("queue", [{"holds": (HoldReason.PAUSED,)}, {"ready_class": None}], ids=["paused", "delayed"])
def test_shell_keeps_its_process_for_a_run_that_cannot_start_yet(queue) -> None:
    assert AffinityHarness(has_process_state=True, **queue).after(7200) == [IDLE.session_id]
    assert AffinityHarness(**queue).after(7200) == [CALLED.session_id, IDLE.session_id]


def test_least_recently_used_of_too_many_held_shells_is_stopped() -> None:
    held = [queued_session(f"held-{number}", ready_class=None) for number in range(MAX_HELD_SHELLS + 1)]
    harness = AffinityHarness(has_process_state=True, others=held)
    assert harness.after(7200) == [IDLE.session_id, "held-0"]


def test_memory_shortage_stops_a_waiting_shell_last() -> None:
    harness = AffinityHarness(has_process_state=True)
    harness.keeper.scaler = SimpleNamespace(short_of_memory=True, pressure=Pressure())  # type: ignore[assignment]
    assert (harness.after(0), harness.after(0)) == ([IDLE.session_id], [CALLED.session_id])


def test_free_slot_resets_affinity_window(harness: AffinityHarness) -> None:
    harness.after(0)
    harness.slots.idle = 1
    harness.after(WINDOW)
    harness.slots.idle = 0
    assert harness.after(0.1) == []


def test_cordoned_worker_hands_off_immediately(harness: AffinityHarness) -> None:
    harness.slots.idle, harness.keeper.is_accepting = 2, lambda: False
    assert harness.after(0) == [CALLED.session_id]


def test_worker_under_pressure_keeps_session_for_window(harness: AffinityHarness) -> None:
    elastic: Any = SimpleNamespace(pressure=Pressure({"load": 1.0}), short_of_memory=False)  # type: ignore[dict-item]
    harness.slots.idle, harness.keeper.is_accepting, harness.keeper.scaler = 2, lambda: False, elastic
    assert harness.after(0) == []
    assert harness.after(WINDOW) == [CALLED.session_id]


def test_capped_session_is_eventually_handed_off(harness: AffinityHarness) -> None:
    """Other workers are woken first and would always take the freed capacity."""
    harness.slots.idle = 1
    assert [harness.after(WINDOW) for _ in range(MAX_BLOCKED_WINDOWS)] == [[]] * MAX_BLOCKED_WINDOWS
    assert harness.after(WINDOW) == [CALLED.session_id]


def test_started_session_resets_blocked_count(harness: AffinityHarness) -> None:
    harness.slots.idle = 1
    harness.after(WINDOW)
    waiting = harness.store.answers["get_queued_sessions"][0]
    harness.store.answers["get_queued_sessions"] = [[]]
    harness.after(WINDOW)
    harness.store.answers["get_queued_sessions"] = [waiting]
    assert [harness.after(WINDOW) for _ in range(MAX_BLOCKED_WINDOWS)] == [[]] * MAX_BLOCKED_WINDOWS


def test_sql_is_polled_once_per_window_only_with_warm_agents(harness: AffinityHarness) -> None:
    harness.slots.idle = 1
    for _ in range(40):
        harness.after(0.1)
    assert harness.store.called("get_queued_sessions") <= 3
    for each in (CALLED, IDLE):
        harness.keeper.warm_agents.take(each.session_id)
    before = harness.store.called("get_queued_sessions")
    for _ in range(5):
        harness.after(WINDOW)
    assert harness.store.called("get_queued_sessions") == before
