"""Scale a worker's slots between a minimum and a maximum, and monitor resource pressure.

Each second, the fleet's scaling policy is applied with a slot as its unit. Slots are cheap threads, so they open
immediately and close after an idle period, without interrupting work. Under pressure, no slots open and no new runs are
claimed. The fleet always counts the maximum as this worker's capacity.

Slots reserved for subagents do not count as free for other runs. A cordoned or draining worker opens slots only to
resume its own runs.
"""

import logging
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from typing import Any, Protocol

from oah.core.model.dispatch.lane import Lane
from oah.core.policy.dispatch.claim_order import ClaimOrderRules
from oah.core.policy.fleet.pressure import Pressure, PressureRules, Resource, Usage, evaluate_pressure
from oah.core.policy.scaling.sizing import Decision, History, Signals, SizingRules, decide
from oah.errors import LeaseError, Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock
from oah.ports.telemetry import Telemetry
from oah.worker.capacity.lane_shares import LaneShares
from oah.worker.capacity.memory_forecast import MemoryForecast
from oah.worker.capacity.slots import Slots
from oah.worker.lane_selection import LaneSelection
from oah.worker.rules import WorkerRules
from oah.worker.state.assignments import Assignment

log = logging.getLogger(__name__)

SLOT_SCALE_INTERVAL = timedelta(seconds=1)
"""Interval between scaling passes."""
WARM_POLL_INTERVAL_SECONDS = 0.25
"""Minimum seconds between SQL queries about warm agents, since passes can run back to back."""
MAX_RECENT_CHANGES = 8
"""Number of slot count changes kept for display."""


class PressureCallback(Protocol):
    """Callback for changes in resource pressure."""

    def __call__(self, *, under: bool) -> None: ...


class SlotScaler:
    """Resizes the slot pool from its own thread. Other threads may read `pressure`, `usage` and `view`."""

    def __init__(
        self,
        *,
        broker: Broker,
        claim_rules: ClaimOrderRules,
        clock: Clock,
        machine: Callable[[], Usage],
        pressure: PressureRules,
        rules: WorkerRules,
        serving: LaneSelection,
        telemetry: Telemetry,
        shares: LaneShares,
        memory: MemoryForecast,
        execute: Callable[[Assignment], None],
        freed: Callable[[], None],
        crashed: Callable[[BaseException], None],
        on_pressure: PressureCallback,
        is_accepting: Callable[[], bool],
        resumable_profiles: Callable[[], Sequence[str]],
        ready_warm_profiles: Callable[[], Sequence[str]],
        on_slots_opened: Callable[[], None],
    ) -> None:
        self._broker = broker
        self._clock = clock
        self._machine = machine
        self._pressure = pressure
        self._rules = rules
        self._serving = serving
        self._telemetry = telemetry
        self._memory = memory
        self._shares = self.shares = shares
        self._slots = self.slots = Slots(
            rules.min_open_slots,
            execute=execute,
            freed=freed,
            crashed=crashed,
            weigh=lambda assignment: self._shares.weight(assignment.started.session.lane.profile),
        )
        self._reserve = claim_rules.subagent_reserve
        """Idle slots reserved for subagents."""
        self._last_used = [-rules.slot_idle.total_seconds()] * rules.slots
        self._polled_at = -WARM_POLL_INTERVAL_SECONDS
        self._history = History()
        self._recent: deque[dict[str, Any]] = deque(maxlen=MAX_RECENT_CHANGES)
        self.usage = Usage()
        self.pressure = Pressure()
        self.on_pressure = on_pressure
        """Called when resource pressure changes."""
        self.is_accepting = is_accepting
        """Returns whether the worker accepts new runs. A cordoned worker opens no slots for them."""
        self.resumable_profiles = resumable_profiles
        """Returns the profiles of runs that can resume, which queue statistics omit.

        They get slots even on a cordoned worker, because no other worker has their agents.
        """
        self.ready_warm_profiles = ready_warm_profiles
        """Returns the profiles of warm agents with queued work. Raises `Unavailable`."""
        self.on_slots_opened = on_slots_opened
        """Called after slots are opened."""

    def __call__(self) -> None:
        """Update the pressure state and the slot count. Broker outages do not raise."""
        now = self._clock.monotonic()
        self._update_pressure(now)
        self._update_size(now)

    @property
    def may_open(self) -> bool:
        """Whether more slots may be opened."""
        return self._slots.size < self._rules.slots and not self.pressure and self.is_accepting()

    @property
    def short_of_memory(self) -> bool:
        """Whether idle warm agents should be evicted to free memory."""
        return Resource.MEMORY in self.pressure.since or self._memory.short

    def view(self) -> dict[str, Any]:
        """Return the status shown on the worker's `/pool` page."""
        slots, rules = self._slots, self._rules
        return {
            "slots": slots.size,
            "slots_min": rules.min_open_slots,
            "slots_max": rules.slots,
            "busy": slots.busy,
            "weight": slots.used,
            "idle": slots.idle,
            "saved_for": [str(lane) for lane in self._shares.reserved_lanes],
            "pressure": list(self.pressure.names),
            "usage": {str(resource): self.usage.get(resource) for resource in Resource},
            "recent": list(self._recent),
        }

    # --- pressure ---

    def _update_pressure(self, now: float) -> None:
        before, telemetry = self.pressure, self._telemetry
        self.usage = self._machine()
        self._memory.update(self.usage, self._slots.working)
        self.pressure = evaluate_pressure(self.usage, self._pressure, before, now=now, idle=not self._slots.busy)
        for resource in Resource:
            telemetry.gauge("oah_worker_pressure", int(resource in self.pressure.since), resource=str(resource))
            telemetry.gauge("oah_worker_usage", self.usage.get(resource) or 0.0, resource=str(resource))
        if self.pressure.names == before.names:
            return
        if self.pressure:
            log.warning("under pressure (%s): no new runs; %s", ", ".join(self.pressure.names), self.usage)
        else:
            log.info("resource pressure has cleared; %s", self.usage)
        self.on_pressure(under=bool(self.pressure))

    # --- size ---

    def _update_size(self, now: float) -> None:
        rules, slots = self._rules, self._slots
        if rules.min_open_slots >= rules.slots:
            return
        short = slots.idle - self._reserve < self._shares.heaviest
        ready, sure = self._count_ready() if self.may_open and short else ({}, True)
        resumes, others = self._read_local_demand() if short else ((), ())
        waiting = sum(count * self._shares.weight(lane.profile) for lane, count in ready.items())
        self._decide(waiting + self._total_weight(others), self._total_weight(resumes), now, sure=sure)

    def _read_local_demand(self) -> tuple[Sequence[str], Sequence[str]]:
        """Return the profiles of work tied to this worker: resumable runs, and queued runs of warm agents."""
        resumes, now = self.resumable_profiles(), self._clock.monotonic()
        if not self.may_open or now < self._polled_at + WARM_POLL_INTERVAL_SECONDS:
            return resumes, ()
        self._polled_at = now
        try:
            return resumes, self.ready_warm_profiles()
        except (Unavailable, LeaseError) as error:
            log.debug("cannot query parked sessions with pending work: %s", error)
            return resumes, ()

    def _total_weight(self, profiles: Sequence[str]) -> int:
        return sum(map(self._shares.weight, profiles))

    def _decide(self, ready: int, resumes: int, now: float, *, sure: bool) -> None:
        slots, size = self._slots, self._slots.size
        signals = Signals(
            ready=ready + resumes,
            running=slots.used + (self._reserve if ready else 0),
            slots=size,
            idle_slots=slots.idle,
            sure=sure,
        )
        decision = decide(
            signals, self._build_rules(now, size, slots.used + resumes), current=size, history=self._history, now=now
        )
        self._history = decision.history
        if decision.desired != size:
            self._resize(size, decision, signals, now)

    def _build_rules(self, now: float, size: int, needed: int) -> SizingRules:
        """Build the scaling rules for this pass.

        The minimum is the recent peak usage, which is the only damping. Pressure prevents growth, and a cordon limits
        growth to the needs of existing runs. Only run counts open slots; wait times do not.
        """
        rules, idle = self._rules, self._rules.slot_idle.total_seconds()
        used = self._slots.peak()
        for slot in range(min(used, rules.slots)):
            self._last_used[slot] = now
        recently_used = sum(1 for used_at in self._last_used if now - used_at < idle)
        more = 0 if self.pressure else rules.slots if self.is_accepting() else needed
        maximum = min(max(size, more), rules.slots)
        minimum = min(max(rules.min_open_slots, recently_used), maximum)
        return SizingRules(
            minimum=minimum,
            maximum=maximum,
            up_window=1,
            down_window=1,
            up_cooldown=timedelta(0),
            down_cooldown=timedelta(0),
        )

    def _resize(self, size: int, decision: Decision, signals: Signals, now: float) -> None:
        grows = decision.desired > size
        for slot in range(size, decision.desired):
            self._last_used[slot] = now  # treat new slots as just used
        self._slots.resize(decision.desired)
        self._telemetry.count("oah_worker_slots_changes_total", direction="up" if grows else "down")
        log.info("slots %d → %d (%s)", size, decision.desired, decision.reason)
        self._recent.append(
            {
                "at": self._clock.now().isoformat(),
                "from": size,
                "to": decision.desired,
                "reason": str(decision.reason),
                "ready": signals.ready,
                "weight": self._slots.used,
            }
        )
        if grows:
            self.on_slots_opened()

    def _count_ready(self) -> tuple[Mapping[Lane, int], bool]:
        """Return claimable session counts by lane, and whether Redis could be read."""
        lanes = set(self._serving.all_lanes)
        ready: Counter[Lane] = Counter()
        try:
            stats = self._broker.queue_stats()
        except (Unavailable, LeaseError) as error:
            log.debug("cannot query ready sessions: %s", error)
            return ready, False
        for depth in stats.ready:
            if depth.lane in lanes:
                ready[depth.lane] += depth.sessions - depth.capped
        return ready, True
