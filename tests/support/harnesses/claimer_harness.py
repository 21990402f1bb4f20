"""Drive a claimer with scripted stores."""

from datetime import timedelta
from typing import Any

from oah.core.model.ids import ClaimToken, SessionId
from oah.core.model.runs.run import ReadyClass
from oah.core.model.sessions.session import Placement
from oah.ports.broker.protocol import ClaimedSession, ClaimReply, FreeRequest, FreeResult
from oah.worker.capacity.slots import Slots
from oah.worker.dispatch.claimer import Claimer
from oah.worker.dispatch.settler import Settler
from oah.worker.dispatch.warm_agent_evictor import WarmAgentEvictor
from oah.worker.state.assignments import Assignment
from oah.worker.state.lease_table import LeasePhase, LeaseTable
from oah.worker.state.warm_agents import WarmAgents
from tests.support.clock import ManualClock
from tests.support.harnesses.worker_components import build
from tests.support.mocks.worker_doubles import Scripted, ScriptedStore, WarmAgent, context, started

S, T, U = SessionId("ses_1"), ClaimToken("a" * 32), ClaimToken("f" * 32)

CALLED = ClaimReply((ClaimedSession(S, T, True, ReadyClass.INTERACTIVE),), False, None, timedelta(0))


class ClaimerHarness:
    """Manually stepped worker components with one session and its warm agent."""

    def __init__(self, agent: WarmAgent | None = None, *, store: ScriptedStore, **broker: Any) -> None:
        answers = {
            "claim": [CALLED],
            "free": [[FreeResult(Placement.PARKED)]],
            "publish": [None],
            "popped": [None],
            **broker,
        }
        self.clock, self.store, self.redis = ManualClock(), store, Scripted(**answers)
        self.context = context(store, self.redis, clock=self.clock)
        self.table = LeaseTable(lease=self.context.rules.lease, margin=self.context.rules.margin)
        self.assigned: list[Assignment] = []
        slots = Slots(2, execute=self.assigned.append, freed=lambda: None, crashed=lambda error: None)
        self.slots = slots
        self.parked = WarmAgents(
            capacity=2,
            idle=timedelta(seconds=60),
            clock=self.clock,
            ended=lambda warm, *, empty: self.keeper.on_agent_closed(warm, empty=empty),
            may_end=self.table.unpark,
        )
        self.settler = build(Settler, self.context, self.table, self.parked, wake=lambda: None)
        self.keeper = build(WarmAgentEvictor, self.context, self.table, slots, self.settler)
        self.keeper.warm_agents = self.parked
        self.claimer = build(Claimer, self.context, self.table, slots, wake=lambda: None)
        self.agent = agent or WarmAgent()
        self.table.apply_claim(T, [ClaimedSession(S, T, False, ReadyClass.INTERACTIVE)], sent_at=self.clock.seconds)
        self.table.record_start(started(S, T), T, begun_at=self.clock.seconds)
        self.table.set_parked(S, T)
        self.parked.put(S, T, self.agent)

    def claim(self) -> None:
        """Send a hint and run one claim step."""
        self.claimer.notify_work()
        self.claimer.step()

    @property
    def phase(self) -> LeasePhase | None:
        """Return the session's phase under its original token."""
        entry = self.table.get(S, T)
        return None if entry is None else entry.phase

    def frees(self) -> list[FreeRequest]:
        """Return the broker's free requests in order."""
        return [free for name, args, _ in self.redis.calls if name == "free" for free in args[1]]
