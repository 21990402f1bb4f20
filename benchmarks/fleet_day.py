"""Simulate a day of a fleet with long runs, growing memory, approvals, rollouts and preempted nodes.

Run it with `python -m benchmarks.fleet_day`. The decisions come from the real policies with their default rules:
admission, sharing, pressure, the pool load, scaling, scale-down, recovery and wait reasons. Time advances in steps of
five seconds, and every worker acts in each step, so the simulation says nothing about shorter races.

A run counts as stalled if it stays queued for one step while a worker reports room for it. That is stricter than
invariant I13 in docs/explanation/guarantees.md.
"""

import itertools
import math
import random
from collections import Counter, deque
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta

import click

from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.capacity import Offer, Room
from oah.core.model.fleet.worker import WorkerReport, WorkerState
from oah.core.model.ids import WorkerId
from oah.core.model.runs.run import ReadyClass, RunStatus
from oah.core.policy.dispatch import balance
from oah.core.policy.fleet import capacity, pressure
from oah.core.policy.monitoring import wait_reasons
from oah.core.policy.recovery import lost_runs, suspects
from oah.core.policy.scaling import scale_down, sizing
from oah.ports.broker.types import LaneDepth
from oah.ports.store.monitoring.stats import LaneRunCounts
from oah.services.monitoring.pool_load import build_pool_view

STEP, MINUTE, HOUR = 5, 60, 3600
SLOTS, LEASE, GRACE, POD_START, PREEMPTION_NOTICE = 8, 30, 60, 45, 30
WORKER_MIB, DECLARED_MIB = 150, 300
LANE = Lane("default", "agent")
RECOVERY = lost_runs.RecoveryRules(lost_runs.Strategy.REQUEUE_RUNNING)
PRESSURE = pressure.PressureRules()
EPOCH = datetime(2030, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True, kw_only=True)
class Day:
    """The workload. Arrivals keep about `workers` busy at the peak, and half as many at night."""

    workers: int = 200
    hours: int = 24
    memory_mib: int = 8192
    asking_share: float = 0.3
    mean_answer_minutes: int = 60
    preempted_per_hour: float = 0.05
    rollouts: int = 2
    seed: int = 1


@dataclass(slots=True, eq=False, kw_only=True)
class Run:
    """A run. Each attempt starts from the beginning, and asks its question again."""

    length: int
    peak_mib: int
    asks_at: float
    answer_after: float
    queued_at: int
    worked: int = 0
    answered: bool = False
    asked_at: int | None = None
    recovery_attempts: int = 0
    uncounted_losses: int = 0
    suspect: bool = False
    memory_mib: int = 0

    def work(self) -> None:
        """Advance one step. Memory reaches 80% of its peak in the first minute, and the peak at the end."""
        self.worked += STEP
        self.memory_mib = int(self.peak_mib * (0.8 * min(self.worked / MINUTE, 1) + 0.2 * self.worked / self.length))


@dataclass(slots=True, eq=False, kw_only=True)
class Worker:
    """A pod. `stopping_since` is the time of its SIGTERM, and `killed_at` the time at which its node goes away."""

    name: str
    ready_at: int
    generation: int
    running: list[Run] = field(default_factory=list)
    waiting: list[Run] = field(default_factory=list)
    peaks: deque[int] = field(default_factory=lambda: deque(maxlen=capacity.RECENT_PEAKS))
    pressed: pressure.Pressure = field(default_factory=pressure.Pressure)
    cordoned: bool = False
    stopping_since: int | None = None
    killed_at: float = math.inf
    room: Room = field(default_factory=lambda: Room(0))
    expected_mib: int = 0

    @property
    def memory_mib(self) -> int:
        return WORKER_MIB + sum(run.memory_mib for run in (*self.running, *self.waiting))

    @property
    def accepting(self) -> bool:
        return not (self.cordoned or self.pressed or self.stopping_since is not None)

    def update_room(self, total_mib: int) -> None:
        used = self.memory_mib
        expected = capacity.estimate_memory(DECLARED_MIB, self.peaks, [run.memory_mib for run in self.running])
        self.expected_mib = expected
        reserved = capacity.compute_reservation(
            capacity.StartedAgent(age=timedelta(seconds=run.worked), expected=expected, current=run.memory_mib)
            for run in self.running
        )
        view = capacity.CapacityView(
            slots=SLOTS,
            used=len(self.running),
            waiting=len(self.waiting),
            questions=len(self.waiting),
            waiting_limit=8 * SLOTS,
            memory=capacity.Memory(
                headroom=int(PRESSURE.memory * total_mib) - used, free=total_mib - used, reserved=reserved
            ),
        )
        self.room = capacity.compute_room(view, weight=1, expected_bytes=expected)

    def build_offer(self) -> Offer:
        room = {LANE.profile: self.room.runs} if self.accepting and self.room.runs else {}
        return Offer(worker_id=WorkerId(self.name), slots=SLOTS, load=len(self.running) + len(self.waiting), room=room)

    def build_report(self) -> WorkerReport:
        return WorkerReport(
            id=WorkerId(self.name),
            name=self.name,
            host=self.name,
            pid=1,
            pool=LANE.pool,
            profiles=(LANE.profile,),
            state=WorkerState.BUSY if self.running else WorkerState.IDLE,
            slots=SLOTS,
            busy=len(self.running),
            parked=len(self.waiting),
            waiting=len(self.waiting),
            cordoned=self.cordoned,
            draining=False,
            version="1",
            started_at=EPOCH + timedelta(seconds=self.ready_at),
            pressure=self.pressed.names,
            limits={LANE.profile: self.room} if self.room.limit else {},
            suspects=sum(run.suspect for run in self.running),
        )


@dataclass(slots=True)
class Result:
    """What happened. `stalls` counts steps that ended with a run still queued although a worker had room for it."""

    counts: Counter[str] = field(default_factory=Counter)
    waits: list[int] = field(default_factory=list)
    stalls: int = 0
    most_workers: int = 0
    used_slot_steps: int = 0
    slot_steps: int = 0


class Simulation:
    """One deterministic day."""

    def __init__(self, day: Day) -> None:
        self._day, self._random, self._names = day, random.Random(day.seed), itertools.count()
        self._rules = sizing.SizingRules(maximum=3 * day.workers, per_unit=SLOTS, slots_per_unit=SLOTS)
        self._history = sizing.History()
        self._now = self._generation = 0
        self._workers: list[Worker] = []
        self._queue: list[Run] = []
        self._lost: list[tuple[int, Worker]] = []
        self._result = Result()

    def play(self) -> Result:
        """Run the day, and go on until every run has ended."""
        day = self._day
        rollouts = {day.hours * HOUR * n // (day.rollouts + 1) // STEP * STEP for n in range(1, day.rollouts + 1)}
        while self._now < day.hours * HOUR or self._has_runs():
            self._now += STEP
            self._generation += self._now in rollouts
            self._submit()
            self._roll_and_preempt()
            for worker in self._serving():
                self._advance(worker)
            self._recover()
            self._claim()
            self._observe_and_scale()
        return self._result

    def _has_runs(self) -> bool:
        return bool(self._queue or self._lost or any(each.running or each.waiting for each in self._workers))

    def _serving(self) -> list[Worker]:
        return [worker for worker in self._workers if worker.ready_at <= self._now]

    def _add_worker(self) -> None:
        name = f"w{next(self._names)}"
        self._workers.append(Worker(name=name, ready_at=self._now + POD_START, generation=self._generation))

    def _submit(self) -> None:
        day, chance = self._day, self._random
        if self._now > day.hours * HOUR:
            return
        level = 0.75 - 0.25 * math.cos(2 * math.pi * self._now / (day.hours * HOUR))
        expected = level * day.workers * 0.75 * SLOTS / (32.5 * MINUTE) * STEP
        for _ in range(sum(chance.random() < expected / 20 for _ in range(20))):
            length = chance.randint(5 * MINUTE, 60 * MINUTE)
            run = Run(
                length=length,
                peak_mib=chance.randint(300, 800),
                asks_at=chance.uniform(0, length) if chance.random() < day.asking_share else math.inf,
                answer_after=chance.expovariate(1 / (day.mean_answer_minutes * MINUTE)),
                queued_at=self._now,
            )
            self._queue.append(run)
            self._result.counts["submitted"] += 1

    def _roll_and_preempt(self) -> None:
        """Stop pods as a Deployment and a spot market do. A rollout replaces up to a quarter of them at a time."""
        live = [worker for worker in self._workers if worker.stopping_since is None]
        allowed = math.ceil(len(live) / 4) - sum(worker.ready_at > self._now for worker in live)
        for worker in live:
            preempted = self._random.random() < self._day.preempted_per_hour * STEP / HOUR
            if preempted or (worker.generation < self._generation and allowed > 0):
                allowed -= 1
                worker.stopping_since = self._now
                worker.killed_at = self._now + PREEMPTION_NOTICE if preempted else math.inf
                self._result.counts["preempted workers" if preempted else "replaced workers"] += 1
                if not worker.cordoned:
                    self._add_worker()

    def _advance(self, worker: Worker) -> None:
        if worker.stopping_since is not None:
            self._release(worker.waiting)
        self._work(worker)
        total = self._day.memory_mib
        if worker.memory_mib > total or self._now >= worker.killed_at:
            self._workers.remove(worker)
            self._lost.append((self._now + LEASE, worker))
            self._result.counts["out of memory"] += worker.memory_mib > total
        elif worker.stopping_since is not None and self._now >= worker.stopping_since + GRACE:
            self._release(worker.running)
            self._release(worker.waiting)
            self._workers.remove(worker)
        usage = pressure.Usage(memory=worker.memory_mib / total)
        worker.pressed = pressure.evaluate_pressure(usage, PRESSURE, worker.pressed, now=self._now)

    def _work(self, worker: Worker) -> None:
        stopping = worker.stopping_since is not None
        for run in list(worker.running):
            run.work()
            if run.worked >= run.length:
                worker.running.remove(run)
                worker.peaks.append(run.peak_mib)
                self._result.counts["completed"] += 1
            elif run.worked >= run.asks_at and not run.answered:
                run.asked_at = self._now
                worker.running.remove(run)
                worker.waiting.append(run)
                self._result.counts["questions"] += 1
        for run in list(worker.waiting):
            assert run.asked_at is not None
            if not stopping and self._now >= run.asked_at + run.answer_after and len(worker.running) < SLOTS:
                run.answered = True
                worker.waiting.remove(run)
                worker.running.append(run)

    def _release(self, runs: list[Run]) -> None:
        self._result.counts["released"] += len(runs)
        while runs:
            self._requeue(runs.pop())

    def _requeue(self, run: Run) -> None:
        run.worked, run.memory_mib, run.answered, run.asked_at, run.queued_at = 0, 0, False, None, self._now
        self._queue.insert(0, run)

    def _recover(self) -> None:
        due = [worker for at, worker in self._lost if at <= self._now]
        self._lost = [(at, worker) for at, worker in self._lost if at > self._now]
        for worker in due:
            views = {
                run: lost_runs.LostRunView(
                    status,
                    run.recovery_attempts,
                    announced=worker.stopping_since is not None,
                    uncounted_losses=run.uncounted_losses,
                )
                for status, runs in ((RunStatus.RUNNING, worker.running), (RunStatus.WAITING_TOOL, worker.waiting))
                for run in runs
            }
            isolate = any(lost_runs.takes_last_attempt(view, RECOVERY) for view in views.values())
            for run, view in views.items():
                self._apply(run, lost_runs.decide(view, RECOVERY), isolate=isolate)

    def _apply(self, run: Run, decision: lost_runs.Decision, *, isolate: bool) -> None:
        if not isinstance(decision, lost_runs.Requeue):
            self._result.counts["quarantined"] += 1
            return
        if decision.counted:
            run.recovery_attempts += 1
            run.suspect = isolate or suspects.is_lost_repeatedly(run.recovery_attempts)  # No outage is simulated.
        else:
            run.uncounted_losses += 1
        self._result.counts["recovered"] += 1
        self._requeue(run)

    def _claim(self) -> None:
        """Let the workers claim in random order until none wants to."""
        workers = self._serving()
        for worker in workers:
            if worker.ready_at == self._now:
                worker.peaks.extend(capacity.inherit_peaks([each.expected_mib for each in workers]))
            worker.update_room(self._day.memory_mib)
        offers = {worker: offer for worker in workers if (offer := worker.build_offer()).room}
        claimed = True
        while claimed and self._queue:
            claimed = False
            for worker in self._random.sample(list(offers), len(offers)):
                if self._queue and self._claim_share(worker, offers):
                    worker.update_room(self._day.memory_mib)
                    offers[worker], claimed = worker.build_offer(), True

    def _claim_share(self, worker: Worker, offers: dict[Worker, Offer]) -> bool:
        ordinary = [run for run in self._queue if not run.suspect]
        peers = [offer for other, offer in offers.items() if other is not worker]
        share = balance.compute_share(offers[worker], peers, [LANE.profile], ready=len(ordinary), weight=1)
        taken = ordinary[:share]
        if len(taken) < worker.room.runs and not any(run.suspect for run in worker.running):
            taken += [run for run in self._queue if run.suspect][:1]
        for run in taken:
            self._queue.remove(run)
            worker.running.append(run)
            self._result.waits.append(self._now - run.queued_at)
        return bool(taken)

    def _observe_and_scale(self) -> None:
        result = self._result
        members = {worker.name: worker for worker in self._workers if worker.stopping_since is None}
        reports = [worker.build_report() for worker in members.values() if worker.ready_at <= self._now]
        for suspect in {run.suspect for run in self._queue}:
            view = wait_reasons.WaitingRunView(status=RunStatus.QUEUED, lane=LANE, workers=reports, suspect=suspect)
            reason = wait_reasons.find_wait_reason(view)
            result.stalls += reason is not None and reason.code is wait_reasons.WaitCode.DISPATCHING
        result.most_workers = max(result.most_workers, len(members))
        result.used_slot_steps += sum(report.busy for report in reports)
        result.slot_steps += SLOTS * len(members)
        current = sum(not worker.cordoned for worker in members.values())
        signals = replace(self._read_signals(reports), starting=len(members) - len(reports))
        decision = sizing.decide(signals, self._rules, current=current, history=self._history, now=self._now)
        self._history = decision.history
        self._resize(members, reports, decision.desired - current)

    def _read_signals(self, reports: list[WorkerReport]) -> sizing.Signals:
        """Count as SQL does, which includes the runs of stopping and lost workers."""
        holders = [*self._workers, *(worker for _, worker in self._lost)]
        counts = LaneRunCounts(sum(len(each.running) for each in holders), sum(len(each.waiting) for each in holders))
        ready = [
            LaneDepth(LANE, ready_class, len(ages), oldest=timedelta(seconds=max(ages)))
            for ready_class, suspect in ((ReadyClass.INTERACTIVE, False), (ReadyClass.SUSPECT, True))
            if (ages := [self._now - run.queued_at for run in self._queue if run.suspect is suspect])
        ]
        return build_pool_view(LANE.pool, ready=ready, runs={LANE: counts}, workers=reports).signals

    def _resize(self, members: dict[str, Worker], reports: list[WorkerReport], change: int) -> None:
        """Return draining workers to service before adding any, and remove a draining one once it is empty."""
        draining = [worker for worker in members.values() if worker.cordoned]
        for worker in draining[: max(change, 0)]:
            worker.cordoned = False
        for _ in range(change - len(draining)):
            self._add_worker()
        if change < 0:
            staying = [scale_down.Member(name=report.name, report=report) for report in reports if not report.cordoned]
            for name in scale_down.rank_for_removal(staying, scale_down.ScaleDownRules())[:-change]:
                members[name].cordoned = True
        for worker in draining:
            if worker.cordoned and not (worker.running or worker.waiting):
                self._workers.remove(worker)


@click.command()
@click.option("--workers", default=200, show_default=True, help="Busy workers at the peak of the day.")
@click.option("--memory-mib", default=8192, show_default=True, help="Memory limit of a worker.")
@click.option("--seed", default=1, show_default=True)
def main(workers: int, memory_mib: int, seed: int) -> None:
    """Simulate a day and print what happened to its runs."""
    result = Simulation(Day(workers=workers, memory_mib=memory_mib, seed=seed)).play()
    waits = sorted(result.waits)
    figures = {
        **{name: result.counts[name] for name in sorted({*result.counts, "quarantined"})},
        "steps with a stalled run": result.stalls,
        "most workers": result.most_workers,
        "slots in use": f"{result.used_slot_steps / result.slot_steps:.0%}",
        "wait p95": f"{waits[len(waits) * 95 // 100]} s",
        "longest wait": f"{waits[-1]} s",
    }
    click.echo("\n".join(f"{name}: {value}" for name, value in figures.items()))


if __name__ == "__main__":
    main()
