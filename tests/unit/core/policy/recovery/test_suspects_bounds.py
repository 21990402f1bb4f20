"""Model-based tests for suspect isolation and the recovery attempt limit.

A poison run crashes its worker and interrupts every run on it. Hypothesis chooses placements and crashes, and the real
recovery policy makes the decisions.
"""

import random
from dataclasses import dataclass, field
from datetime import timedelta

from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.runs.run import RunStatus
from oah.core.policy.recovery.lost_runs import (
    LostRunView,
    Quarantine,
    RecoveryRules,
    Requeue,
    Strategy,
    decide,
    takes_last_attempt,
)
from oah.core.policy.recovery.suspects import Loss, LostRun, find_suspects
from tests.support.examples import examples
from tests.support.samples.run_values import at

WORKERS, SLOTS, HARMLESS = 3, 4, 6
Step = tuple[int, int]
steps = st.lists(st.tuples(st.integers(0, WORKERS - 1), st.integers(0, 30)), max_size=120)


@dataclass(eq=False)
class Run:
    """Model run. `recovered` corresponds to `recovery_attempts`."""

    kills: bool
    max_attempts: int
    recovered: int = 0
    suspect: bool = False
    quarantined: bool = False
    interrupted_by: list[Run] = field(default_factory=list)
    losses: list[Loss] = field(default_factory=list)

    @property
    def loss(self) -> tuple[LostRunView, RecoveryRules]:
        return LostRunView(RunStatus.RUNNING, self.recovered), RecoveryRules(
            Strategy.REQUEUE_RUNNING, self.max_attempts
        )


@dataclass
class Fleet:
    """Model workers that each accept at most one suspect. `protect` enables the rule for last attempts."""

    runs: list[Run]
    protect: bool = True
    crashes: int = 0
    workers: list[list[Run]] = field(default_factory=lambda: [[] for _ in range(WORKERS)])

    def step(self, worker: int, choice: int) -> None:
        """Crash the worker with a poison run, or start a waiting run on it."""
        here = self.workers[worker]
        killers = [run for run in here if run.kills]
        if killers and choice % 3 == 0:
            self.crash(worker, killers[0])
            return
        waiting = [run for run in self.runs if not run.quarantined and not any(run in each for each in self.workers)]
        if not waiting or len(here) >= SLOTS:
            return
        run = waiting[choice % len(waiting)]
        if not (run.suspect and any(each.suspect for each in here)):
            here.append(run)

    def crash(self, worker: int, culprit: Run) -> None:
        lost, self.workers[worker] = self.workers[worker], []
        self.crashes += 1
        records = []
        for run in lost:
            run.losses.append(Loss(worker_id=str(worker), seen_at=at(60 * self.crashes), recovered_at=at(0)))
            fields = {"attempts": len(run.losses), "is_on_last_attempt": self.protect and takes_last_attempt(*run.loss)}
            records.append(LostRun(id=id(run), session_id="s", losses=run.losses, **fields))
        suspects = find_suspects(records, (), timedelta(seconds=30))
        for run in lost:
            run.interrupted_by.append(culprit)
            match decide(*run.loss):
                case Requeue():
                    run.recovered += 1
                    run.suspect = id(run) in suspects
                case Quarantine():
                    run.quarantined = True
                case other:
                    raise AssertionError(other)


def _simulate(moves: list[Step], *, killers: list[int], harmless: list[int], protect: bool = True) -> Fleet:
    """Simulate runs with the given values of `max_attempts`."""
    fleet = Fleet([*(Run(True, each) for each in killers), *(Run(False, each) for each in harmless)], protect)
    for worker, choice in moves:
        fleet.step(worker, choice)
    return fleet


def _check_bounds(fleet: Fleet) -> None:
    for run in fleet.runs:
        if run.kills:
            assert run.interrupted_by.count(run) <= run.max_attempts + 1
            continue
        assert all(run.interrupted_by.count(culprit) <= 2 for culprit in run.interrupted_by)
        assert not run.quarantined or len(set(run.interrupted_by)) >= (run.max_attempts + 1) // 2 + 1


limits = st.integers(1, 5)


@given(steps, st.lists(limits, min_size=1, max_size=4), st.lists(limits, min_size=HARMLESS, max_size=HARMLESS))
@examples(150)
def test_poison_runs_stay_within_the_documented_bounds(
    moves: list[Step], killers: list[int], harmless: list[int]
) -> None:
    _check_bounds(_simulate(moves, killers=killers, harmless=harmless))


def test_one_poison_run_quarantines_others_only_without_the_rule_for_last_attempts() -> None:
    """The poison run has attempts to spare, so its own count would not make it a suspect in time."""
    chance = random.Random(1)
    plans = [[(chance.randrange(WORKERS), chance.randrange(31)) for _ in range(120)] for _ in range(100)]

    def count_dragged(*, protect: bool) -> int:
        fleets = [_simulate(moves, killers=[3], harmless=[1, 1, 2, 2, 3, 3], protect=protect) for moves in plans]
        return sum(run.quarantined for fleet in fleets for run in fleet.runs if not run.kills)

    assert count_dragged(protect=True) == 0 < count_dragged(protect=False)
