"""Simulate workers, a leader and a failing model provider in virtual time.

The store, the broker, the dispatch services and the breakers are the real ones. An agent is only the time at which its
attempt ends, and the result that it then has.
"""

from __future__ import annotations

import itertools
import math
from collections import Counter
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

from oah.adapters.system.ids import SystemIds
from oah.core.model.dispatch.group import ALL
from oah.core.model.runs.run import Outcome, RunError, RunStatus
from oah.core.model.runs.timeout import TimeoutReason
from oah.core.policy.dispatch import claim_order
from oah.core.policy.recovery import lost_runs
from oah.ports.broker.protocol import ClaimRequest
from oah.ports.store.protocol import Settlement, StartClaim, StartedRun
from oah.ports.telemetry import NullTelemetry
from oah.services.decision_log import DecisionLog
from oah.services.dispatch.breakers import AdvanceBreakers
from oah.services.dispatch.caps import sync_limits
from oah.services.dispatch.epoch import EpochTracker
from oah.services.dispatch.host_affinity import HostAffinity
from oah.services.dispatch.placement import SessionPlacement
from oah.services.dispatch.promote import PromoteRuns
from oah.services.dispatch.settle import SettledSession, SettleRuns
from oah.services.dispatch.start import StartRuns
from oah.services.recovery.recover import RecoverOwners
from oah.services.runs.expire import ExpireRuns
from oah.worker.avoided_work import AvoidedWork
from oah.worker.broken_profiles import BrokenProfiles
from oah.worker.execution.avoider import Avoider
from oah.worker.execution.breakers import Breakers, Reach
from oah.worker.execution.endings import find_passed_limit
from oah.worker.execution.program_breaker import ProgramBreaker
from tests.support.harnesses.store_driver import EPOCH, fence_of
from tests.support.samples.breakers import LANE, RULES, session_value, worker_value

TICK = 2
"""The seconds of one step. An attempt that meets a fault fails after one step."""
LEASE = timedelta(days=1)
SLOTS = {"small": 2, "large": 4}


@dataclass(frozen=True, kw_only=True)
class Job:
    """A run that is submitted at second `at`. The two limits are seconds after that."""

    session: str
    at: int = 0
    seconds: int = 12
    deadline: int | None = None
    start_timeout: int | None = None
    fails_itself: bool = False

    @property
    def has_limit(self):
        return bool(self.deadline or self.start_timeout)


@dataclass(frozen=True, kw_only=True)
class Outage:
    """A period in which attempts fail with these codes in turn, on one worker or on all."""

    start: int = 0
    end: float = math.inf
    codes: tuple[str, ...] = ("provider_unavailable",)
    worker: str | None = None


@dataclass(frozen=True, kw_only=True)
class Workload:
    jobs: list[Job]
    outages: list[Outage]
    cap: int | None = None
    slots: dict[str, int] = field(default_factory=SLOTS.copy)


@dataclass
class Results:
    """Each job's error code, or None if it completed, and the seconds for which its session was held."""

    codes: list[str | None]
    held_seconds: list[int]
    blamed_workers: set[str]


class VirtualClock:
    """The time of the stores and the workers. Each reading adds a microsecond, which keeps events in order."""

    def __init__(self):
        self._ns = 1_900_000_000 * 10**9

    def advance(self, seconds):
        self._ns += seconds * 10**9

    def time_ns(self):
        self._ns += 1000
        return self._ns

    def monotonic(self):
        return self.time_ns() / 10**9

    def now(self):
        return datetime.fromtimestamp(self.monotonic(), UTC)


class _Worker:
    def __init__(self, world, name, slots):
        self.world = world
        self.name = name
        self.id = f"{name}.1"
        self.slots = slots
        self.attempts = []
        self.avoided = AvoidedWork()
        self._claims = itertools.count(1)
        context = SimpleNamespace(
            **{name: getattr(world, name) for name in ("store", "broker", "clock", "recover")},
            rules=SimpleNamespace(breaker_delay=world.delay),
            worker_id=self.id,
            pool=LANE.pool,
            place=name,
            use=None,
            broken_profiles=BrokenProfiles(),
            profile=lambda _: SimpleNamespace(provider=RULES, has_model=True),
            find_start_fault=lambda *_: None,
        )
        parts = {"store": world.store.breakers, "broker": world.broker, "clock": world.clock, "avoided": self.avoided}
        self.avoider = Avoider(self.id, name, **parts, max_delay=world.delay, on_change=self.report)
        self.breakers = Breakers(context, ProgramBreaker(context, on_change=self.report), self.avoider)

    def report(self):
        fields = {"slots": self.slots, "busy": len(self.attempts), "avoidances": self.avoided.reports}
        self.world.broker.heartbeat(worker_value(self.name, **fields), ttl=LEASE)
        self.world.broker.list_workers()  # The cache of recent reports ages in real time.

    def claim(self):
        world = self.world
        while want := self.slots - len(self.attempts):
            counter = next(self._claims)
            order = claim_order.build_claim_order(
                claim_order.ClaimOrderView((LANE,), 9), claim_order.ClaimOrderRules(), counter=counter
            )
            token = f"{self.name}{counter}"
            request = ClaimRequest(self.id, token, LEASE, counter, want, order, avoided=self.avoided.claims)
            claimed = world.broker.claim(EPOCH, request).sessions
            if not claimed:
                return
            replies = world.start.commit(self.id, [StartClaim(each.session_id, each.token) for each in claimed])
            world.start.place(claimed, replies)
            self.attempts += [world.plan_attempt(each, self.name) for each in replies if isinstance(each, StartedRun)]
            self.report()

    def finish(self):
        world = self.world
        for attempt in [each for each in self.attempts if each[0] <= world.second]:
            self.attempts.remove(attempt)
            _, started, outcome, reach = attempt
            fence = fence_of(started)
            if self.breakers.report(started, outcome, reach):
                [after] = world.settle.release([fence])
            else:
                [after] = world.settle.commit([Settlement(fence, outcome, keep_owner=False)])
            world.settle.place([SettledSession(fence.session_id, fence.token, after)])
            self.report()
        self.avoider()


class OutageWorld:
    """Plays one workload. `delay` is the value of `OAH_BREAKER_SECONDS`."""

    def __init__(self, driver, broker, clock, workload, delay):
        store = self.store = driver.store
        self.driver = driver
        self.broker = broker
        self.clock = clock
        self.workload = workload
        self.delay = timedelta(seconds=delay)
        self.second = 0
        self._failures = itertools.count()
        assert store.recovery.mint_epoch(EPOCH, over=None)
        assert broker.mint(EPOCH, seen=broker.read_epoch().id) and broker.open(EPOCH)
        telemetry = NullTelemetry()
        decisions = DecisionLog(clock)
        epochs = EpochTracker(store.recovery, broker, SystemIds(), telemetry)
        affinity = HostAffinity(store.conversations, broker, LEASE)
        rules = lost_runs.RecoveryRules(lost_runs.Strategy.REQUEUE_RUNNING, 3)
        self.places = SessionPlacement(store, broker)
        self.start = StartRuns(store, broker, epochs, telemetry, LEASE, affinity)
        self.settle = SettleRuns(store, broker, epochs, telemetry)
        self.recover = RecoverOwners(store.owners, store.recovery, self.places, epochs, telemetry, rules, decisions)
        self.duties = [
            AdvanceBreakers(store.breakers, self.places, is_enabled=bool(delay)),
            ExpireRuns(store.timeouts, store.queues, broker, self.places, telemetry, decisions),
            PromoteRuns(store.queues, self.places, affinity),
        ]
        self.workers = [_Worker(self, name, slots) for name, slots in workload.slots.items()]

    def play(self):
        """Run the workload until all its runs have ended."""
        jobs = self.workload.jobs
        if self.workload.cap:
            self.store.pauses.set_cap(ALL, self.workload.cap, by="test")
            sync_limits(self.store.pauses, self.store.access, self.broker, EPOCH)
        for name in dict.fromkeys(job.session for job in jobs):
            self.store.sessions.create_session(session_value(name))
        held = Counter()
        blamed = set()
        for worker in self.workers:
            worker.report()
        with self.driver.behind.connect() as query:
            while self.second <= max(job.at for job in jobs) or query("SELECT 1 FROM runs WHERE ended_at IS NULL"):
                assert self.second < 7200, "the workload does not end"
                self._step()
                rows = query(
                    "SELECT r.id FROM runs r JOIN sessions s ON s.id = session_id WHERE status = 'queued' AND s.held"
                )
                held.update(dict.fromkeys((run for (run,) in rows), TICK))
                blamed |= {each.name for each in self.workers if any(it.is_confirmed for it in each.avoided.reports)}
            codes = dict(query("SELECT id, error_code FROM runs"))
        self.driver.audit()
        ids = [f"run_{number}" for number in range(len(jobs))]
        return Results([codes[each] for each in ids], [held[each] for each in ids], blamed)

    def _step(self):
        for number, job in enumerate(self.workload.jobs):
            if self.second - TICK < job.at <= self.second:
                self._submit(f"run_{number}", job)
        for worker in self.workers:
            worker.finish()
        for duty in self.duties:
            duty(EPOCH)
        for worker in self.workers:
            worker.claim()
        self.second += TICK
        self.clock.advance(TICK)

    def _submit(self, run_id, job):
        deadline_at = job.deadline and self.clock.now() + timedelta(seconds=job.deadline)
        start_timeout = job.start_timeout and timedelta(seconds=job.start_timeout)
        self.driver.submit(job.session, run_id, deadline_at=deadline_at, start_timeout=start_timeout)
        self.places.follow_holds(EPOCH, [job.session])

    def plan_attempt(self, started, worker):
        """Return an attempt's end, its start, its outcome and its reach."""
        job = self.workload.jobs[int(started.run.id.removeprefix("run_"))]
        if limit := find_passed_limit(started.run):
            return self.second, started, Outcome(RunStatus.TIMED_OUT, error=limit.error), Reach.NO_INPUT
        for outage in self.workload.outages:
            if outage.start <= self.second < outage.end and outage.worker in (None, worker):
                code = outage.codes[next(self._failures) % len(outage.codes)]
                reach = Reach.NO_RESPONSE if code.startswith("provider_") else Reach.NO_INPUT
                return self.second + TICK, started, Outcome(RunStatus.FAILED, error=RunError(code, "")), reach
        end = self.second + job.seconds
        if job.deadline and end > job.at + job.deadline:
            outcome = Outcome(RunStatus.TIMED_OUT, error=TimeoutReason.DEADLINE.error)
            return job.at + job.deadline, started, outcome, Reach.MODEL
        if job.fails_itself:
            return end, started, Outcome(RunStatus.FAILED, error=RunError("check_failed", "")), Reach.MODEL
        return end, started, Outcome(RunStatus.COMPLETED, "done"), Reach.MODEL
