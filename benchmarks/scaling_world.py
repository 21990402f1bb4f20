"""Deterministic simulation of an autoscaled fleet with slow pod starts, leader failover and registry outages.

Like the real controller, it reuses draining pods before starting new ones, drains idle pods first and removes a
draining pod once it is empty.
"""

import heapq
import math
import random
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from itertools import pairwise

from oah.core.policy.scaling.sizing import History, Reason, Signals, SizingRules, decide

HOLDS = {Reason.STEADY, Reason.WINDOW_HOLD, Reason.COOLDOWN_HOLD, Reason.BLIND_HOLD}
LOST_AFTER = 60.0
"""Seconds of silence after which the controller counts a pod as lost."""
P95_OVER = 300.0
"""Window of the wait percentile, in seconds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """Load and failures for one simulation.

    `sessions(t)` is the number of sessions that submit runs back to back. `arrivals(t)` is the rate of independent runs
    per second, evenly spaced or Poisson with `random_gaps`.

    `away` lists (start, end) intervals without a leader, which reset the scaling history. `blind` lists intervals in
    which the registry is empty and flagged unreliable. In each interval of `dead_nodes`, the oldest working pod is
    dead, and its runs start again. It keeps its place in the pool until the interval ends, as in a StatefulSet.
    """

    name: str
    seconds: int
    rules: SizingRules
    sessions: Callable[[float], float] = lambda _: 0.0
    arrivals: Callable[[float], float] = lambda _: 0.0
    run_seconds: float = 30.0
    start_seconds: float = 45.0
    tick: int = 5
    step: int = 1
    outages: Sequence[tuple[float, float]] = ()
    blind: Sequence[tuple[float, float]] = ()
    dead_nodes: Sequence[tuple[float, float]] = ()
    random_gaps: bool = False
    seed: int = 1


@dataclass(slots=True, eq=False)
class Pod:
    ready_at: float
    runs: int = 0
    draining: bool = False
    died_at: float = -math.inf


@dataclass(frozen=True, slots=True)
class Sample:
    """Fleet state at one time. Counts are in slots, except `waiting`, which is in runs."""

    at: float
    load: float
    desired: int
    actual: int
    running: int
    waiting: int


@dataclass(slots=True)
class SimulationResult:
    """Results of one simulation.

    `actions` holds (time, old pod count, new pod count, reason). `ended_with` holds each removed pod's run count.
    """

    samples: list[Sample] = field(default_factory=list)
    actions: list[tuple[float, int, int, Reason]] = field(default_factory=list)
    ended_with: list[int] = field(default_factory=list)
    waits: list[float] = field(default_factory=list)
    served: int = 0
    slot_seconds: float = 0.0
    busy_seconds: float = 0.0

    @property
    def turns(self) -> int:
        """Return the number of scaling direction changes."""
        ups = [to > at for _, at, to, _ in self.actions]
        return sum(a != b for a, b in pairwise(ups))

    def wait_p95(self) -> float:
        return _p95(self.waits)


def _p95(waits: Sequence[float]) -> float:
    return sorted(waits)[int(len(waits) * 0.95)] if waits else 0.0


class Fleet:
    """Simulated fleet. `play` runs the scenario to completion."""

    def __init__(self, scene: Scenario) -> None:
        self.scene = scene
        self.course = SimulationResult()
        self._chance = random.Random(scene.seed)
        self._pods = [Pod(ready_at=0.0) for _ in range(scene.rules.minimum)]
        self._queue: deque[float] = deque()
        self._ends: list[tuple[float, int, Pod]] = []
        self._count = 0
        self._owed = 0.0
        self._lately: deque[tuple[float, float]] = deque()
        self._history = History()

    def play(self) -> SimulationResult:
        scene = self.scene
        for now in range(0, scene.seconds, scene.step):
            self._finish(now)
            self._lose_nodes(now)
            self._submit(now)
            self._claim(now)
            if now % scene.tick == 0:
                self._control(now)
                self._sample(now)
        return self.course

    @property
    def running(self) -> int:
        return len(self._ends)

    def _finish(self, now: float) -> None:
        while self._ends and self._ends[0][0] <= now:
            _, _, pod = heapq.heappop(self._ends)
            pod.runs -= 1
            self.course.served += 1
        gone = [pod for pod in self._pods if pod.draining and pod.runs == 0]
        self.course.ended_with += [pod.runs for pod in gone]
        self._pods = [pod for pod in self._pods if not (pod.draining and pod.runs == 0)]

    def _lose_nodes(self, now: float) -> None:
        for end in (end for begin, end in self.scene.dead_nodes if begin == now):
            pod = next(each for each in self._pods if self._open(each, now))
            self._queue.extendleft([now] * pod.runs)
            self._ends = [each for each in self._ends if each[2] is not pod]
            heapq.heapify(self._ends)
            pod.runs = 0
            pod.died_at = now
            pod.ready_at = end + self.scene.start_seconds

    def _count_lost(self, now: float) -> int:
        return sum(pod.ready_at > now and 0 <= pod.died_at <= now - LOST_AFTER for pod in self._stays())

    def _submit(self, now: float) -> None:
        scene = self.scene
        self._owed += self._came(scene.arrivals(now) * scene.step)
        wanted = int(scene.sessions(now)) - self.running - len(self._queue) if scene.sessions(now) else 0
        many = max(0, wanted) + int(self._owed)
        self._owed -= int(self._owed)
        self._queue.extend([now] * many)

    def _came(self, mean: float) -> float:
        if not self.scene.random_gaps:
            return mean
        many, left = 0, self._chance.expovariate(1.0)
        while left < mean:
            many, left = many + 1, left + self._chance.expovariate(1.0)
        return many

    def _claim(self, now: float) -> None:
        """Assign queued runs, preferring pods with the most free slots."""
        slots = self.scene.rules.slots_per_unit
        free = [(pod.runs, n, pod) for n, pod in enumerate(self._pods) if self._open(pod, now) and pod.runs < slots]
        heapq.heapify(free)
        while self._queue and free:
            runs, n, pod = heapq.heappop(free)
            wait = now - self._queue.popleft()
            self.course.waits.append(wait)
            self._lately.append((now, wait))
            pod.runs = runs + 1
            self._count += 1
            length = self._chance.uniform(0.5, 1.5) * self.scene.run_seconds
            heapq.heappush(self._ends, (now + length, self._count, pod))
            if pod.runs < slots:
                heapq.heappush(free, (pod.runs, n, pod))

    @staticmethod
    def _open(pod: Pod, now: float) -> bool:
        return pod.ready_at <= now and not pod.draining

    def _signals(self, now: float) -> Signals:
        slots = self.scene.rules.slots_per_unit
        live = [pod for pod in self._pods if self._open(pod, now)]
        while self._lately and self._lately[0][0] < now - P95_OVER:
            self._lately.popleft()
        seen = not _within(now, self.scene.blind)
        lost = self._count_lost(now)
        return Signals(
            ready=len(self._queue),
            running=self.running,
            slots=len(live) * slots if seen else 0,
            idle_slots=sum(slots - pod.runs for pod in live) if seen else 0,
            starting=(sum(pod.ready_at > now for pod in self._pods) if seen else len(self._pods)) - lost,
            lost=lost,
            oldest_wait=timedelta(seconds=now - self._queue[0] if self._queue else 0),
            wait_p95=timedelta(seconds=_p95([wait for _, wait in self._lately])) if self._lately else None,
            sure=seen,
        )

    def _control(self, now: float) -> None:
        if _within(now, self.scene.outages):
            self._history = History()
            return
        current = sum(not pod.draining for pod in self._pods)
        decision = decide(self._signals(now), self.scene.rules, current=current, history=self._history, now=now)
        self._history = decision.history
        if decision.desired != current:
            self.course.actions.append((now, current, decision.desired, decision.reason))
        if decision.desired > current:
            self._grow(decision.desired - current, now)
        else:
            # A dead pod goes last, like the lowest ordinal of a StatefulSet.
            order = sorted(self._stays(), key=lambda pod: (pod.died_at >= 0, pod.ready_at <= now, pod.runs))
            for pod in order[: current - decision.desired]:
                pod.draining = True

    def _grow(self, more: int, now: float) -> None:
        back = sorted((pod for pod in self._pods if pod.draining), key=lambda pod: -pod.runs)[:more]
        for pod in back:
            pod.draining = False
        late = self.scene.start_seconds
        self._pods += [Pod(now + self._chance.uniform(0.9, 1.1) * late) for _ in range(more - len(back))]

    def _stays(self) -> list[Pod]:
        return [pod for pod in self._pods if not pod.draining]

    def _sample(self, now: float) -> None:
        scene, slots = self.scene, self.scene.rules.slots_per_unit
        actual = sum(pod.ready_at <= now for pod in self._pods) * slots
        load = scene.sessions(now) + scene.arrivals(now) * scene.run_seconds
        desired = len(self._stays()) * slots
        self.course.samples.append(Sample(now, load, desired, actual, self.running, len(self._queue)))
        self.course.slot_seconds += actual * scene.tick
        self.course.busy_seconds += self.running * scene.tick


def _within(now: float, spans: Sequence[tuple[float, float]]) -> bool:
    return any(begin <= now < end for begin, end in spans)
