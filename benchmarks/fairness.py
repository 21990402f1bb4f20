"""Measure how workspaces share slots, and how much a heavy workspace delays a steady one.

Usage: `python -m benchmarks.fairness [--only shares|neighbours] [--case NAME] [--sessions 100000]`.

For the shares, simulated workers fill idle slots using a real broker and the real claim order policy. An hour of load
takes seconds, and the results reflect only broker and policy decisions.

The neighbours are real processes on PostgreSQL. For each case, the benchmark reports the steady workspace's median time
from submit to start, and its ratio to the median of the runs that the workspace had alone just before and after.
"""

import argparse
import heapq
import itertools
import json
import random
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from statistics import median, quantiles
from typing import Any

from oah.adapters.embedded.open import open_server
from oah.adapters.redis.factory import open_broker
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import ClaimToken, EpochId, RunId, SessionId, WorkerId, WorkspaceId
from oah.core.model.runs.run import ReadyClass
from oah.core.policy.dispatch.claim_order import (
    ClaimOrderRules,
    ClaimOrderView,
    Turns,
    build_claim_order,
    build_class_cycle,
    use_turns,
)
from oah.ports.broker.protocol import Broker, ClaimRequest, EnqueueRequest, FreeRequest, TargetPlacement, WorkspaceLimit

LANE = Lane("default", "shell")
LEASE = timedelta(hours=10)
"""Long enough that no lease expires during the benchmark."""


@dataclass(frozen=True, slots=True)
class Start:
    """A run start, with times in simulated seconds."""

    workspace: str
    ready_class: ReadyClass
    submitted: float
    at: float

    @property
    def waited(self) -> float:
        """Return the seconds from submit to start."""
        return self.at - self.submitted


@dataclass(slots=True)
class _Worker:
    name: WorkerId
    idle: int
    turns: Turns
    claims: int = 0


@dataclass
class Pool:
    """Simulated workers that serve sessions with one run each."""

    broker: Broker
    epoch: EpochId
    workers: int = 2
    slots: int = 4
    rules: ClaimOrderRules = field(default_factory=ClaimOrderRules)
    lane: Lane = LANE
    seconds: float = 1.0
    """Mean run duration."""
    seed: int = 1

    def __post_init__(self) -> None:
        self.now = 0.0
        self.starts: list[Start] = []
        self.running: Counter[str] = Counter()
        self.peak: Counter[str] = Counter()
        """Peak concurrency by workspace. The empty key holds the overall peak."""
        self.claims = 0
        self.claim_seconds = 0.0
        self._numbers = itertools.count(1)
        self._chance = random.Random(self.seed)
        self._submitted: dict[SessionId, tuple[str, ReadyClass, float]] = {}
        self._ends: list[tuple[float, int, _Worker, SessionId, ClaimToken]] = []
        self._workers = [
            _Worker(WorkerId(f"w{n}.1"), self.slots, build_class_cycle(self.rules)) for n in range(self.workers)
        ]

    def submit(
        self, workspace: str, runs: int, ready_class: ReadyClass = ReadyClass.INTERACTIVE, *, priority: int = 0
    ) -> None:
        """Enqueue `runs` new sessions with one run each."""
        hears = []
        for _ in range(runs):
            session = SessionId(f"{workspace}-{next(self._numbers)}")
            self._submitted[session] = (workspace, ready_class, self.now)
            run, ws = RunId(f"run-{session}"), WorkspaceId(workspace)
            hears.append(EnqueueRequest(session, run, self.lane, ws, ready_class, priority=priority))
        for begin in range(0, len(hears), 5_000):
            self.broker.enqueue(self.epoch, hears[begin : begin + 5_000])

    def run(self, until: float) -> list[Start]:
        """Advance the clock to `until`, filling idle slots, and return the new starts."""
        first = len(self.starts)
        for worker in self._workers:
            self._claim(worker)
        while self._ends and self._ends[0][0] <= until:
            self.now, _, worker, session, token = heapq.heappop(self._ends)
            self.broker.free(self.epoch, [FreeRequest(session, token, TargetPlacement.IDLE)])
            self.running.subtract((session.rpartition("-")[0], ""))
            worker.idle += 1
            for each in self._workers:
                if each.idle:
                    self._claim(each)
        self.now = until
        return self.starts[first:]

    def _claim(self, worker: _Worker) -> None:
        worker.claims += 1
        self.claims += 1
        token = ClaimToken(f"{next(self._numbers):032x}")
        view = ClaimOrderView((self.lane,), worker.idle)
        chosen = build_claim_order(view, self.rules)
        request = ClaimRequest(worker.name, token, LEASE, worker.claims, worker.idle, chosen, turns=worker.turns)
        begun = time.perf_counter()
        reply = self.broker.claim(self.epoch, request)
        self.claim_seconds += time.perf_counter() - begun
        for claimed in reply.sessions:
            workspace, ready_class, submitted = self._submitted.pop(claimed.session_id)
            self.starts.append(Start(workspace, ready_class, submitted, self.now))
            self.running.update((workspace, ""))
            self.peak |= self.running
            takes = self.seconds * self._chance.uniform(0.95, 1.05)
            number = next(self._numbers)
            heapq.heappush(self._ends, (self.now + takes, number, worker, claimed.session_id, claimed.token))
        worker.idle -= len(reply.sessions)
        worker.turns = use_turns(worker.turns, (claimed.ready_class for claimed in reply.sessions))


def p95(values: Iterable[float]) -> float:
    """Return the 95th percentile of at least two values."""
    return quantiles(list(values), n=20, method="inclusive")[-1]


def flood(pool: Pool, *, big: int, small: int) -> dict[str, Any]:
    """Measure the waits of `small` runs submitted behind another workspace's `big` backlog."""
    pool.submit("big", big)
    pool.run(until=5.0)
    pool.submit("small", small)
    begun = [start for start in pool.run(until=5.0 + small) if start.workspace == "small"]
    assert len(begun) == small
    waits = sorted(start.waited for start in begun)
    return {"big": big, "small": small, "p50": round(waits[small // 2], 2), "p95": round(p95(waits), 2)}


def weights(pool: Pool, shares: dict[str, int], *, seconds: float) -> dict[str, float]:
    """Measure each workspace's share under saturation, normalized to the smallest weight."""
    pool.broker.set_workspace_limits(
        pool.epoch, [WorkspaceLimit(WorkspaceId(name), weight) for name, weight in shares.items()]
    )
    for name in shares:
        pool.submit(name, int(pool.workers * pool.slots * seconds * 2))
    got = Counter(start.workspace for start in pool.run(until=seconds))
    least = min(shares, key=lambda name: shares[name])
    return {name: round(got[name] / got[least] * shares[least], 3) for name in shares}


def classes(pool: Pool, *, seconds: float) -> dict[str, Any]:
    """Measure each class's start count and longest gap between starts under saturation."""
    kinds = (ReadyClass.INTERACTIVE, ReadyClass.SUBAGENT, ReadyClass.BACKGROUND)
    for kind in kinds:
        pool.submit("ws", int(pool.workers * pool.slots * seconds * 2), kind)
    started = pool.run(until=seconds)
    found: dict[str, Any] = {}
    for kind in kinds:
        moments = [0.0, *(start.at for start in started if start.ready_class is kind), seconds]
        gap = max(later - earlier for earlier, later in itertools.pairwise(moments))
        found[str(kind)] = {"starts": len(moments) - 2, "longest_gap": round(gap, 2)}
    return found


def measure(broker: Broker, *, sessions: int) -> dict[str, Any]:
    """Run the scenarios in separate lanes on an empty broker."""
    epoch = EpochId("fairness")
    assert broker.mint(epoch, seen=broker.read_epoch().id) and broker.open(epoch)
    begun = time.perf_counter()
    names = ("baseline", "flood", "weights", "classes")
    pools = {name: Pool(broker, epoch, lane=Lane("default", name)) for name in names}
    flood(pools["baseline"], big=400, small=10)
    baseline = pools["baseline"].claim_seconds / pools["baseline"].claims
    flooded = flood(pools["flood"], big=sessions, small=10)
    claim = pools["flood"].claim_seconds / pools["flood"].claims
    return {
        "what": "seconds that runs wait; 8 slots, runs of 1 s",
        "flood": {**flooded, "claim_ms": round(claim * 1000, 3), "claim_vs_400_queued": round(claim / baseline, 2)},
        "weights": weights(pools["weights"], {"one": 1, "three": 3}, seconds=120),
        "classes": classes(pools["classes"], seconds=120),
        "took_seconds": round(time.perf_counter() - begun, 1),
    }


def _measured(sessions: int) -> dict[str, Any]:
    with tempfile.TemporaryDirectory() as directory:
        server = open_server("embedded://", data_dir=Path(directory))
        with closing(open_broker("embedded://", server=server)) as broker:
            return measure(broker, sessions=sessions)


def measure_neighbours(names: Sequence[str], *, turns: int, history: int) -> dict[str, Any]:
    """Measure the cases in turn on one fleet."""
    # The tests of the shares import this module, and need none of these.
    from tests.support.harnesses.neighbours import CASES, start_neighbours
    from tests.support.servers.servers_sql import running_postgres

    found: dict[str, Any] = {"what": "the steady workspace's median milliseconds from submit to start"}
    with (
        tempfile.TemporaryDirectory(prefix="oah-") as directory,
        running_postgres() as server,
        start_neighbours(Path(directory), server.url(server.create()), history=history) as site,
    ):

        def take_turns() -> list[float]:
            return [site.take_turn() * 1000 for _ in range(turns)]

        take_turns()  # Warm up.
        after = take_turns()
        for name in names or CASES:
            before = after
            with CASES[name](site):
                beside = median(take_turns())
            after = take_turns()
            alone = median(before + after)
            found[name] = {"alone": round(alone, 1), "beside": round(beside, 1), "ratio": round(beside / alone, 2)}
            print(name, found[name], file=sys.stderr)
        return found | site.count_harm()


def main(words: Sequence[str]) -> None:
    """Run the benchmark and print JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sessions", type=int, default=100_000, help="of the workspace that floods")
    parser.add_argument("--only", choices=("shares", "neighbours"))
    parser.add_argument("--case", action="append", default=[], help="of the neighbours; all by default")
    parser.add_argument("--turns", type=int, default=15, help="steady runs for each median")
    parser.add_argument("--history", type=int, default=40_000, help="old sessions of the heavy workspace")
    given = parser.parse_args(words)
    results = {} if given.only == "neighbours" else _measured(given.sessions)
    if given.only != "shares":
        results["neighbours"] = measure_neighbours(given.case, turns=given.turns, history=given.history)
    print(json.dumps(results, indent=2))


if __name__ == "__main__":
    main(sys.argv[1:])
