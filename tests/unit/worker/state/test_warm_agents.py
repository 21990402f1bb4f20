"""Tests for caching and evicting warm agents."""

import threading
from datetime import timedelta

import pytest

from oah.core.model.ids import ClaimToken, SessionId
from oah.errors import AgentError
from oah.ports.agent import TurnControl, TurnRequest, TurnResult
from oah.worker.state.warm_agents import WarmAgent as Warm
from oah.worker.state.warm_agents import WarmAgents
from tests.support import eventually
from tests.support.clock import ManualClock

T = ClaimToken("a" * 32)


class WarmAgent:
    """Fake idle agent whose `close` can be blocked."""

    def __init__(self) -> None:
        self.agent_id = "agent"
        self.warm = True
        self.closed = threading.Event()
        self.may_close = threading.Event()
        self.may_close.set()

    def bind(self, *, run_id: str, attempt: int) -> None: ...

    def run_turn(self, request: TurnRequest, control: TurnControl) -> TurnResult:
        raise AssertionError("not in these tests")

    def is_alive(self) -> bool:
        return self.warm

    def close(self, grace: timedelta) -> bool:
        self.closed.set()
        return self.may_close.wait(60)


class UnkillableAgent(WarmAgent):
    """Agent whose process tree cannot be killed."""

    def close(self, grace: timedelta) -> bool:
        return False


class CloseRecorder:
    """Record agent close callbacks."""

    def __init__(self) -> None:
        self.ended: list[tuple[SessionId, bool]] = []

    def __call__(self, warm: Warm, *, empty: bool) -> None:
        self.ended.append((warm.session_id, empty))


def parked(recorder: CloseRecorder, clock: ManualClock, *, capacity: int = 2) -> WarmAgents:
    """Build a small warm agent cache."""
    return WarmAgents(capacity=capacity, idle=timedelta(seconds=60), clock=clock, ended=recorder)


def test_agent_can_be_taken_once() -> None:
    clock, agent = ManualClock(), WarmAgent()
    store = parked(CloseRecorder(), clock)
    store.put(SessionId("s"), T, agent)
    assert store.take(SessionId("s")) is agent
    assert store.take(SessionId("s")) is None


def test_oldest_agent_expires_over_capacity() -> None:
    clock = ManualClock()
    store = parked(CloseRecorder(), clock)
    for name in ("a", "b", "c"):
        store.put(SessionId(name), T, WarmAgent())
    assert store.expired() == ["a"]


def test_idle_and_dead_agents_expire() -> None:
    clock = ManualClock()
    store = parked(CloseRecorder(), clock)
    dead = WarmAgent()
    store.put(SessionId("old"), T, WarmAgent())
    clock.seconds += 61
    store.put(SessionId("dead"), T, dead)
    assert store.expired() == ["old"]
    dead.warm = False
    assert store.expired() == ["old", "dead"]


def test_a_dead_agent_is_never_handed_out() -> None:
    clock, agent = ManualClock(), WarmAgent()
    store = parked(CloseRecorder(), clock)
    store.put(SessionId("s"), T, agent)
    agent.warm = False
    assert store.take(SessionId("s")) is None
    assert agent.closed.is_set()


def test_taking_unkillable_dead_agent_raises() -> None:
    clock, agent = ManualClock(), UnkillableAgent()
    store = parked(CloseRecorder(), clock)
    store.put(SessionId("s"), T, agent)
    agent.warm = False
    with pytest.raises(AgentError) as caught:
        store.take(SessionId("s"))
    assert caught.value.code == "agent_unkillable"


def test_take_blocks_until_closing_agent_exits() -> None:
    clock, agent, recorder = ManualClock(), WarmAgent(), CloseRecorder()
    agent.may_close.clear()
    store = parked(recorder, clock)
    store.put(SessionId("s"), T, agent)
    keeper = threading.Thread(target=store.evict, args=([SessionId("s")],))
    keeper.start()
    assert agent.closed.wait(60)
    taken: list[object] = []
    slot = threading.Thread(target=lambda: taken.append(store.take(SessionId("s"))))
    slot.start()
    assert taken == [] and slot.is_alive()
    agent.may_close.set()
    keeper.join(60)
    slot.join(60)
    eventually(lambda: taken == [None])
    assert recorder.ended == [(SessionId("s"), True)]
