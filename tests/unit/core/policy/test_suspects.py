"""Model-based tests for suspect isolation and the recovery attempt limit.

A poison run crashes its worker and interrupts every run on it. Hypothesis chooses placements and crashes, and the real
recovery policy makes the decisions.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from oah.core.model.run import RunStatus
from oah.core.policy.recovery import Quarantine, Requeue, Rules, Strategy, View, decide

WORKERS, SLOTS = 3, 4
Step = tuple[int, int]
steps = st.lists(st.tuples(st.integers(0, WORKERS - 1), st.integers(0, 30)), max_size=120)


@dataclass
class Run:
    """Model run. `recovered` corresponds to `recovery_attempts`."""

    kills: bool
    recovered: int = 0
    quarantined: bool = False
    hits: int = 0


@dataclass
class Fleet:
    """Model workers that each accept at most one suspect when `rule` is true."""

    runs: list[Run]
    max_attempts: int
    rule: bool = True
    workers: list[list[Run]] = field(default_factory=lambda: [[] for _ in range(WORKERS)])

    def step(self, worker: int, choice: int) -> None:
        """Crash the worker with a poison run, or start a waiting run on it."""
        here = self.workers[worker]
        killers = [run for run in here if run.kills]
        if killers and choice % 3 == 0:
            killers[0].hits += 1
            self.workers[worker] = []
            for run in here:
                self._recover(run)
            return
        waiting = [run for run in self.runs if not run.quarantined and not any(run in each for each in self.workers)]
        if not waiting or len(here) >= SLOTS:
            return
        run = waiting[choice % len(waiting)]
        if self.rule and run.recovered and any(each.recovered for each in here):
            return  # the worker already has a suspect
        here.append(run)

    def _recover(self, run: Run) -> None:
        match decide(View(RunStatus.RUNNING, run.recovered), Rules(Strategy.REQUEUE_RUNNING, self.max_attempts)):
            case Requeue():
                run.recovered += 1
            case Quarantine():
                run.quarantined = True
            case other:
                raise AssertionError(other)


def _simulate(moves: list[Step], *, killers: int, max_attempts: int, rule: bool = True) -> Fleet:
    fleet = Fleet([Run(kills=number < killers) for number in range(killers + 6)], max_attempts, rule)
    for worker, choice in moves:
        fleet.step(worker, choice)
    return fleet


@given(steps, st.integers(1, 4), st.integers(1, 4))
@settings(max_examples=150)
def test_healthy_run_is_lost_at_most_once_per_poison_run(moves: list[Step], killers: int, max_attempts: int) -> None:
    fleet = _simulate(moves, killers=killers, max_attempts=max_attempts)
    for run in fleet.runs:
        if run.kills:
            assert run.hits <= max_attempts + 1
        else:
            assert run.recovered + run.quarantined <= killers
            assert not run.quarantined or killers > max_attempts


@given(steps, st.integers(1, 4))
@settings(max_examples=100)
def test_single_poison_run_never_interrupts_run_twice(moves: list[Step], max_attempts: int) -> None:
    fleet = _simulate(moves, killers=1, max_attempts=max_attempts)
    assert all(run.recovered <= 1 and not run.quarantined for run in fleet.runs if not run.kills)


@pytest.mark.parametrize("max_attempts", [1, 2])
def test_healthy_runs_are_quarantined_without_isolation(max_attempts: int) -> None:
    """Disable the suspect limit to show that the model detects the failure."""
    chance = random.Random(max_attempts)

    def dragged() -> bool:
        moves = [(chance.randrange(WORKERS), chance.randrange(31)) for _ in range(120)]
        runs = _simulate(moves, killers=1, max_attempts=max_attempts, rule=False).runs
        return any(run.quarantined for run in runs if not run.kills)

    assert any(dragged() for _ in range(500))
