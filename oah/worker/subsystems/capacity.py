"""Build the slots, and the components that decide how many runs fit into them."""

import contextlib
import logging

from oah.core.model.fleet.worker import WorkerFilter
from oah.errors import Unavailable
from oah.worker.capacity.lane_shares import LaneShares
from oah.worker.capacity.memory_forecast import PEER_SAMPLE, MemoryForecast
from oah.worker.capacity.room_meter import RoomMeter
from oah.worker.capacity.slot_scaler import SLOT_SCALE_INTERVAL, SlotScaler
from oah.worker.context import WorkerContext
from oah.worker.state.assignments import Assignment
from oah.worker.state.warm_agents import list_ready_sessions
from oah.worker.subsystems.shared import Shared

log = logging.getLogger(__name__)


class Capacity:
    """A worker's slots and free memory.

    Attributes:
        scaler_loop: Waking it lets more slots open at once.
    """

    def __init__(self, context: WorkerContext, shared: Shared) -> None:
        self._context = context
        self._shared = shared
        signals, waiting = shared.signals, shared.waiting
        self.shares = LaneShares(context.serving.all_lanes, context.slot_weight, slots=context.rules.slots)
        self._memory = MemoryForecast(
            clock=context.clock,
            lanes=context.lanes,
            pool=context.pool,
            pressure=context.pressure,
            profile=context.profile,
            resources=context.resources,
            rules=context.rules,
        )
        self.scaler = SlotScaler(
            broker=context.broker,
            claim_rules=context.claim_rules,
            clock=context.clock,
            machine=context.machine,
            pressure=context.pressure,
            rules=context.rules,
            serving=context.serving,
            telemetry=context.telemetry,
            shares=self.shares,
            memory=self._memory,
            execute=self._execute,
            freed=signals.slot_freed,
            crashed=self._record_crash,
            on_pressure=signals.pressure_changed,
            is_accepting=lambda: shared.intake.accepting,
            resumable_profiles=waiting.resumable_profiles,
            ready_warm_profiles=self._list_ready_profiles,
            on_slots_opened=signals.slots_opened,
        )
        self.slots = self.scaler.slots
        self.room = RoomMeter(
            self.slots,
            claim_rules=context.claim_rules,
            rules=context.rules,
            serving=context.serving,
            worker_id=context.worker_id,
            waiting=waiting,
            shares=self.shares,
            memory=self._memory,
        )
        self.scaler_loop = shared.build_loop("elastic", self._check, SLOT_SCALE_INTERVAL)
        self.loops = [self.scaler_loop]
        signals.assignment_ended.connect(self._memory.record_peak, waiting.remove_child_wait)
        signals.profiles_changed.connect(self._follow_profiles)

    def estimate_memory(self) -> None:
        """Take the peers' estimates of each agent's memory, because the first claim may find a backlog."""
        context = self._context
        with contextlib.suppress(Unavailable):
            self._memory.inherit(context.broker.select_workers(WorkerFilter(pool=context.pool), limit=PEER_SAMPLE))
        self._memory.update(context.machine(), ())

    def _execute(self, assignment: Assignment) -> None:
        self._shared.signals.assigned(assignment)
        self._shared.signals.assignment_ended(assignment)

    def _check(self) -> None:
        self.scaler()
        self._shared.signals.capacity_checked()

    def _follow_profiles(self) -> None:
        serving = self._context.serving
        self.shares.set_lanes((*serving.served_lanes, *serving.home_lanes))

    def _list_ready_profiles(self) -> list[str]:
        context, warm_agents = self._context, self._shared.warm_agents
        ready = list_ready_sessions(warm_agents, context.store, context.epochs) if len(warm_agents) else []
        return [queued.lane.profile for queued in ready]

    def _record_crash(self, error: BaseException) -> None:
        log.critical("a slot crashed", exc_info=error)
        self._shared.lifecycle.record_crash(error)
