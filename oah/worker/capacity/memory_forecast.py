"""Predict how much memory a worker's new agents will need, from their profiles and from recent runs."""

import math
import threading
from collections import defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.resources import SessionLoad
from oah.core.model.fleet.worker import WorkerReport
from oah.core.policy.fleet import capacity
from oah.core.policy.fleet.pressure import PressureRules, Usage
from oah.ports.clock import Clock
from oah.ports.resources import ResourceMonitor
from oah.worker.rules import ProfileRules, WorkerRules
from oah.worker.state.assignments import Assignment

SHORTAGE_SECONDS = 2.0
"""How long a report that a ready run does not fit stays valid. The claimer repeats it every second."""

PEER_SAMPLE = 64
"""The number of workers from which a new one takes its first estimates."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Sample:
    """Memory measurements from one instant.

    The machine's free memory and the sessions' usage are read together. Memory that an agent allocates after the sample
    is therefore still counted as reserved for it.
    """

    headroom: int
    free: int
    loads: Mapping[str, SessionLoad] = frozendict()
    expected: Mapping[str, int] = frozendict()


class MemoryForecast:
    """Thread-safe estimates of memory per profile, and of the memory left for new agents."""

    def __init__(
        self,
        *,
        clock: Clock,
        lanes: tuple[Lane, ...],
        pool: str,
        pressure: PressureRules,
        profile: Callable[[str], ProfileRules],
        resources: ResourceMonitor,
        rules: WorkerRules,
    ) -> None:
        self._clock = clock
        self._lanes = lanes
        self._pool = pool
        self._pressure = pressure
        self._profile = profile
        self._resources = resources
        self._rules = rules
        self._lock = threading.Lock()
        self._peaks: defaultdict[str, deque[int]] = defaultdict(lambda: deque(maxlen=capacity.RECENT_PEAKS))
        self._sample: _Sample | None = None
        self._short_at = -math.inf
        self.plentiful = True
        """Whether every slot could start the largest agent, so that claims need no memory check."""

    def inherit(self, reports: Sequence[WorkerReport]) -> None:
        """Start from the estimates of the other workers in the pool."""
        peers = [each for each in reports if each.pool == self._pool]
        with self._lock:
            for profile in (lane.profile for lane in self._lanes):
                self._peaks[profile].extend(
                    capacity.inherit_peaks(each.expected_memory.get(profile, 0) for each in peers)
                )

    def record_peak(self, assignment: Assignment) -> None:
        """Remember the peak memory of a run that has left its slot, unless it only waits for an answer."""
        if assignment.suspended is None and assignment.meter is not None and assignment.meter.peak_memory_bytes:
            with self._lock:
                self._peaks[_profile(assignment)].append(assignment.meter.peak_memory_bytes)

    def update(self, usage: Usage, working: Sequence[Assignment]) -> None:
        """Take a new sample, given the machine's current usage and the runs in the slots."""
        threshold = self._pressure.memory
        if usage.memory is None or usage.memory_total is None or threshold <= 0:
            self._sample, self.plentiful = None, True
            return
        expected = {lane.profile: self._estimate(lane.profile, working) for lane in self._lanes}
        self._sample = sample = _Sample(
            headroom=int((threshold - usage.memory) * usage.memory_total),
            free=int((1 - usage.memory) * usage.memory_total),
            loads=self._resources.loads(),
            expected=expected,
        )
        self.plentiful = sample.headroom >= 2 * self._rules.slots * max(expected.values(), default=0)

    @property
    def estimates(self) -> dict[str, int]:
        """The expected bytes of each profile whose needs are known."""
        sample = self._sample
        return {} if sample is None else {profile: size for profile, size in sample.expected.items() if size}

    def expected_bytes(self, profile: str) -> int:
        """Return the memory that the profile's next agent is expected to need, or 0 if that is unknown."""
        sample = self._sample
        return 0 if sample is None else sample.expected.get(profile, 0)

    def read(self, working: Sequence[Assignment]) -> capacity.Memory | None:
        """Return the last sample, with reservations for the runs that are in the slots now."""
        sample, now = self._sample, self._clock.boottime()
        if sample is None:
            return None
        agents = (
            capacity.StartedAgent(
                age=timedelta(seconds=now - each.begun_at),
                expected=sample.expected.get(_profile(each), 0),
                current=load.memory_bytes if (load := sample.loads.get(each.fence.session_id)) else 0,
            )
            for each in working
            if each.begun_at is not None
        )
        return capacity.Memory(
            headroom=sample.headroom, free=sample.free, reserved=capacity.compute_reservation(agents)
        )

    def report_shortage(self) -> None:
        """Record that a ready run does not fit, and that no other worker can take it."""
        self._short_at = self._clock.monotonic()

    @property
    def short(self) -> bool:
        """Whether a ready run is waiting for this worker's memory."""
        return self._clock.monotonic() - self._short_at < SHORTAGE_SECONDS

    def _estimate(self, profile: str, working: Sequence[Assignment]) -> int:
        meters = (each.meter for each in working if _profile(each) == profile)
        running = [meter.peak_memory_bytes for meter in meters if meter is not None and meter.peak_memory_bytes]
        declared = self._profile(profile).memory_bytes
        with self._lock:
            return capacity.estimate_memory(declared, self._peaks[profile], running)


def _profile(assignment: Assignment) -> str:
    return assignment.started.session.lane.profile
