"""Simulate outages and harmful runs, to show what the rules for suspects cost.

Run it with `python -m benchmarks.harmful_runs`. The recovery decisions and the suspects come from the real policies.
Time advances in seconds. A lost run continues from where it was, and a harmful run strikes again in every attempt.
"""

import itertools
import math
import random
from collections.abc import Callable, Iterator, Sequence
from dataclasses import astuple, dataclass, field, replace
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from statistics import fmean

import click

from oah.core.model.fleet.worker import WorkerReport, WorkerState
from oah.core.model.ids import RunId, SessionId, WorkerId
from oah.core.model.runs.run import RunStatus
from oah.core.policy.recovery import lost_runs, suspects

LEASE, RENEWAL, DETECTION, REVIEW = 30, 5, 2, 2
RESTART, CUT, FREEZE = 20, 27, 45
EPOCH = datetime(2030, 1, 1, tzinfo=UTC)

Rule = Callable[[Sequence[suspects.LostRun], Sequence[WorkerReport], timedelta], set[RunId]]


class Fault(StrEnum):
    """The ways to lose a worker. Only a crash ends its process, and only a cut lets it run meanwhile."""

    CRASH = "crash"
    FREEZE = "freeze"
    CUT = "cut"


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """A full pool of long runs.

    Attributes:
        outages: The faults that hit all workers, five minutes apart.
        strikes_after: The shortest and the longest time from the start of a harmful run's attempt to its harm.
    """

    outages: tuple[Fault, ...] = ()
    harmful: int = 0
    harm: Fault = Fault.CRASH
    strikes_after: tuple[int, int] = (30, 300)
    workers: int = 8
    slots: int = 25
    run_seconds: int = 1800
    max_attempts: int = 3


@dataclass(slots=True)
class Result:
    """The costs of one scenario. `idle_slot_hours` counts free slots only while runs wait for them."""

    idle_slot_hours: float = 0
    crashed_workers: float = 0
    harmless_in_quarantine: float = 0
    harmless_without_attempts: float = 0
    """Harmless runs that completed, but that one more loss would have quarantined."""


@dataclass(slots=True, eq=False, kw_only=True)
class Run:
    """A run. `due_at` is the second at which its attempt completes, or harms its worker."""

    record: suspects.LostRun
    is_harmful: bool
    seconds_left: int
    due_at: int = 0
    is_suspect: bool = False

    @property
    def is_cleared(self) -> bool:
        return not self.is_suspect and suspects.is_lost_repeatedly(self.record.attempts)


@dataclass(slots=True, eq=False, kw_only=True)
class Worker:
    """A worker process, which can claim runs from the second `ready_at` on."""

    id: WorkerId
    ready_at: int = 0
    steady_since: int = -LEASE
    runs: list[Run] = field(default_factory=list)

    def admits(self, run: Run) -> bool:
        if run.is_suspect:
            return not any(each.is_suspect or each.is_cleared for each in self.runs)
        return not (run.is_cleared and any(each.is_suspect for each in self.runs))


def _at(second: float) -> datetime:
    return EPOCH + timedelta(seconds=second)


class Simulation:
    """One deterministic scenario."""

    def __init__(self, scenario: Scenario, rule: Rule, seed: int) -> None:
        self._scenario = scenario
        self._rule = rule
        self._random = random.Random(seed)
        self._names = (WorkerId(f"w{number}.1") for number in itertools.count())
        self._workers = [Worker(id=next(self._names)) for _ in range(scenario.workers)]
        self._runs = [self._build_run(number) for number in range(scenario.workers * scenario.slots)]
        self._queue = self._random.sample(self._runs, len(self._runs))
        self._lost: list[tuple[int, suspects.Loss, list[Run]]] = []
        self._now = 0
        self._review_until = -1
        self._result = Result()

    def _build_run(self, number: int) -> Run:
        record = suspects.LostRun(id=RunId(f"r{number}"), session_id=SessionId(f"s{number}"), losses=(), attempts=0)
        return Run(record=record, is_harmful=number < self._scenario.harmful, seconds_left=self._scenario.run_seconds)

    def play(self) -> Result:
        """Continue until every run has ended."""
        outages = {300 * (number + 1): fault for number, fault in enumerate(self._scenario.outages)}
        while self._queue or self._lost or any(worker.runs for worker in self._workers):
            for worker in list(self._workers):
                self._advance(worker, outages.get(self._now))
            self._recover()
            if self._now <= self._review_until and self._now % REVIEW == 0:
                self._review()
            self._claim()
            self._skip_to_next_event(list(outages))
        exhausted = (run for run in self._runs if run.record.is_on_last_attempt and not run.is_harmful)
        self._result.harmless_without_attempts = sum(1 for _ in exhausted)
        return self._result

    def _advance(self, worker: Worker, outage: Fault | None) -> None:
        worker.runs = [run for run in worker.runs if run.is_harmful or run.due_at > self._now]
        if outage:
            self._lose(worker, outage)
        elif any(run.due_at <= self._now for run in worker.runs):
            self._result.crashed_workers += 1
            self._lose(worker, self._scenario.harm)

    def _lose(self, worker: Worker, fault: Fault) -> None:
        seen_at = self._now - self._random.uniform(0, RENEWAL)
        recovered_at = math.ceil(seen_at) + LEASE + DETECTION
        loss = suspects.Loss(worker_id=worker.id, seen_at=_at(seen_at), recovered_at=_at(recovered_at))
        self._lost.append((recovered_at, loss, worker.runs))
        for run in worker.runs:
            run.seconds_left = run.due_at - self._now
        worker.runs = []
        worker.ready_at = self._now + {Fault.CRASH: RESTART, Fault.CUT: CUT, Fault.FREEZE: FREEZE}[fault]
        if fault is not Fault.CUT:
            worker.steady_since = worker.ready_at
        if fault is Fault.CRASH:
            worker.id = next(self._names)

    def _recover(self) -> None:
        due = [(loss, run) for second, loss, runs in self._lost if second <= self._now for run in runs]
        self._lost = [each for each in self._lost if each[0] > self._now]
        rules = lost_runs.RecoveryRules(lost_runs.Strategy.REQUEUE_RUNNING, self._scenario.max_attempts)
        requeued = []
        for loss, run in due:
            before = run.record
            view = lost_runs.LostRunView(RunStatus.RUNNING, before.attempts)
            is_last = lost_runs.takes_last_attempt(view, rules)
            losses = (*before.losses, loss)
            run.record = replace(before, losses=losses, attempts=len(losses), is_on_last_attempt=is_last)
            if isinstance(lost_runs.decide(view, rules), lost_runs.Requeue):
                requeued.append(run)
            else:
                self._result.harmless_in_quarantine += not run.is_harmful
        if requeued:
            found = self._find_suspects([])
            for run in requeued:
                run.is_suspect = run.record.id in found
            self._queue += self._random.sample(requeued, len(requeued))
            self._review_until = self._now + FREEZE

    def _review(self) -> None:
        if any(run.is_suspect for run in self._queue):
            found = self._find_suspects([self._report(each) for each in self._workers if each.ready_at <= self._now])
            for run in self._runs:
                run.is_suspect &= run.record.id in found

    def _find_suspects(self, reports: Sequence[WorkerReport]) -> set[RunId]:
        return self._rule([run.record for run in self._runs if run.record.losses], reports, timedelta(seconds=LEASE))

    def _report(self, worker: Worker) -> WorkerReport:
        return WorkerReport(
            id=worker.id,
            name=worker.id,
            host=worker.id,
            pid=1,
            pool="default",
            profiles=("agent",),
            state=WorkerState.BUSY,
            slots=self._scenario.slots,
            busy=len(worker.runs),
            parked=0,
            cordoned=False,
            draining=False,
            version="1",
            started_at=EPOCH,
            last_seen_at=_at(self._now - self._now % RENEWAL),
            steady_for=timedelta(seconds=self._now - self._now % RENEWAL - worker.steady_since),
        )

    def _list_open_workers(self) -> list[Worker]:
        return [each for each in self._workers if each.ready_at <= self._now and len(each.runs) < self._scenario.slots]

    def _claim(self) -> None:
        """Start the cleared runs first, and spread all runs evenly."""
        workers = self._list_open_workers()
        refused = set()
        for run in sorted(self._queue, key=lambda each: not each.is_cleared) if workers else ():
            if (run.is_suspect, run.is_cleared) in refused:
                continue
            candidates = [each for each in workers if len(each.runs) < self._scenario.slots and each.admits(run)]
            if not candidates:
                refused.add((run.is_suspect, run.is_cleared))
                continue
            worker = min(candidates, key=lambda each: len(each.runs))
            seconds = self._random.randint(*self._scenario.strikes_after) if run.is_harmful else run.seconds_left
            run.due_at = self._now + seconds
            worker.runs.append(run)
            self._queue.remove(run)

    def _skip_to_next_event(self, outages: Sequence[int]) -> None:
        times = [
            *outages,
            *(second for second, _, _ in self._lost),
            *(worker.ready_at for worker in self._workers),
            *(run.due_at for worker in self._workers for run in worker.runs),
            *([self._now + REVIEW - self._now % REVIEW] if self._now < self._review_until else []),
        ]
        following = min((each for each in times if each > self._now), default=self._now + 1)
        free = sum(self._scenario.slots - len(each.runs) for each in self._list_open_workers())
        self._result.idle_slot_hours += min(free, len(self._queue)) * (following - self._now) / 3600
        self._now = following


def average(scenario: Scenario, rule: Rule, seeds: int) -> Result:
    """Return the mean costs of a scenario over several seeds."""
    results = [Simulation(scenario, rule, seed).play() for seed in range(seeds)]
    return Result(
        fmean(each.idle_slot_hours for each in results),
        fmean(each.crashed_workers for each in results),
        fmean(each.harmless_in_quarantine for each in results),
        fmean(each.harmless_without_attempts for each in results),
    )


def list_scenarios() -> Iterator[Scenario]:
    """Yield outages alone, harmful runs alone, and both together."""
    kills = (Fault.CRASH, Fault.CRASH)
    for outages in (kills, (Fault.CUT, Fault.CUT), (Fault.CRASH, Fault.CUT), (Fault.CUT,) * 3, (Fault.CRASH,) * 3):
        yield Scenario(outages=outages)
    timings = ((5, 5), (1, 20), (30, 300), (300, 1500))
    for outages, harmful, harm in itertools.product(((), kills), (1, 10), (Fault.CRASH, Fault.FREEZE)):
        for timing in timings:
            yield Scenario(outages=outages, harmful=harmful, harm=harm, strikes_after=timing)


@click.command()
@click.option("--seeds", default=20, show_default=True, help="Number of repetitions of each scenario.")
def main(seeds: int) -> None:
    """Print a table with the costs of each scenario."""
    harmless = "Harmless runs in quarantine | Harmless runs without an attempt left"
    click.echo(f"| Outages | Harmful runs | Idle slot hours | Crashed workers | {harmless} |")
    click.echo("|---|---|---|---|---|---|")
    for each in list_scenarios():
        harm = "{} × {} after {} to {} s".format(each.harmful, each.harm, *each.strikes_after) if each.harmful else ""
        costs = " | ".join(f"{cost:.1f}" for cost in astuple(average(each, suspects.find_suspects, seeds)))
        click.echo(f"| {', '.join(each.outages)} | {harm} | {costs} |")


if __name__ == "__main__":
    main()
