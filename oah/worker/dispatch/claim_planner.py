"""Decide what a worker asks for in a claim: how many sessions, from which lanes and in which order."""

from oah.core.model.ids import ClaimToken, WorkerId
from oah.core.policy.dispatch import heavy_runs
from oah.core.policy.dispatch.claim_order import (
    ClaimOrderRules,
    ClaimOrderView,
    Order,
    build_claim_order,
    build_class_cycle,
    use_turns,
)
from oah.core.policy.fleet.waiting_charges import ClaimLimit, limit_claim
from oah.core.policy.scaling.single_use import prefer_begun_work
from oah.ports.broker.protocol import ClaimReply, ClaimRequest
from oah.ports.clock import Clock, Ids
from oah.worker.avoided_work import AvoidedWork
from oah.worker.capacity.lane_shares import LaneShares
from oah.worker.capacity.slots import Slots
from oah.worker.dispatch.balancer import Balancer
from oah.worker.lane_selection import LaneSelection
from oah.worker.rules import WorkerRules
from oah.worker.sole_session import SoleSession
from oah.worker.state.lease_table import LeaseTable
from oah.worker.state.lifecycle import Intake
from oah.worker.state.waiting_runs import WaitingRuns


class ClaimPlanner:
    """Builds the claimer's requests, and remembers which class has the next turn. Only the claimer's thread uses it."""

    def __init__(
        self,
        table: LeaseTable,
        slots: Slots,
        *,
        avoided: AvoidedWork,
        claim_rules: ClaimOrderRules,
        clock: Clock,
        ids: Ids,
        rules: WorkerRules,
        serving: LaneSelection,
        sole_session: SoleSession | None,
        worker_id: WorkerId,
        intake: Intake,
        waiting: WaitingRuns,
        shares: LaneShares,
        balancer: Balancer,
    ) -> None:
        self._table = table
        self._slots = slots
        self._avoided = avoided
        self._claim_rules = claim_rules
        self._clock = clock
        self._ids = ids
        self._lease = rules.lease
        self._serving = serving
        self._sole_session = sole_session
        self._worker_id = worker_id
        self._intake = intake
        self._waiting = waiting
        self._shares = shares
        self._balancer = balancer
        self._turns = build_class_cycle(claim_rules)
        if sole_session is not None:
            self._turns = prefer_begun_work(self._turns, worker_id)

    @property
    def subagent_reserve(self) -> int:
        """The number of slots that only subagents and resumed runs may take."""
        return self._claim_rules.subagent_reserve

    def record_reply(self, reply: ClaimReply, *, owns_any: bool) -> None:
        """Use up the turns of the claimed classes. `owns_any` says whether a session has arrived in time."""
        self._turns = use_turns(self._turns, (each.ready_class for each in reply.sessions))
        if owns_any:
            self._avoided.record_claim()

    def build_request(self, capacity: int, *, resumes_only: bool) -> ClaimRequest:
        """Build a claim for at most `capacity` sessions, and register it in the lease table."""
        can_take_suspect = self._table.admits_suspect
        plan = ClaimLimit(capacity) if resumes_only else self._plan_claim(capacity)
        sessions = plan.sessions
        takes_resumed = self._intake.takes_released and not self._table.suspects
        view = ClaimOrderView(() if resumes_only else self._shares.lanes, capacity, can_take_suspect, takes_resumed)
        order = build_claim_order(view, self._claim_rules)
        if order:
            order, sessions = self._limit_claim(order, sessions)
        if self._shares.heavy_wait.slots:
            active = frozenset(each.fence for each in self._slots.working)
            now = self._clock.monotonic()
            self._shares.heavy_wait = heavy_runs.update_before_claim(self._shares.heavy_wait, active, now=now)
        token = ClaimToken(self._ids.nonce())
        return ClaimRequest(
            worker_id=self._worker_id,
            request=token,
            lease=self._lease,
            counter=self._table.register_claim(token),
            want=sessions,
            order=order,
            suspect_place=can_take_suspect,
            resumes_only=resumes_only,
            avoided=self._avoided.claims,
            barred=plan.barred,
            turns=self._turns,
            slots=self._slots.idle,
            weights=tuple(self._shares.weights.items()),
            lends=self._shares.heavy_wait.lends,
        )

    def _limit_claim(self, order: Order, sessions: int) -> tuple[Order, int]:
        """Limit a claim to the worker's share. Single-use workers take one session each, so they need no balancing."""
        if self._sole_session is None:
            return self._balancer.limit(order, sessions)
        lanes = set(self._serving.all_lanes)
        return tuple(pick for pick in order if pick[0] in lanes), 1

    def _plan_claim(self, idle: int) -> ClaimLimit:
        """Return the session count of a claim, and the workspaces whose waiting runs leave them no room.

        Reserved slots are left for subagents in the next claim, unless an agent would not fit without them.
        """
        reserve = self._claim_rules.subagent_reserve
        weights = self._shares.distinct_weights
        if 0 < reserve < idle:
            sessions = max((idle - reserve) // max(weights), 1)
        else:
            sessions = max(idle // min(weights), 1)
        if not (charges := self._waiting.compute_charges()):
            return ClaimLimit(sessions)
        parents = self._waiting.list_workspaces_with_parents()
        limits = [
            limit_claim(charges, parents, idle=self._slots.idle, weight=each, reserve=reserve) for each in weights
        ]
        sessions = min(sessions, *(limit.sessions for limit in limits))
        return ClaimLimit(max(sessions, 1), tuple(each for limit in limits for each in limit.barred))
