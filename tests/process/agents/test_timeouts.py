"""Test each turn timeout and its reported outcome."""

import sys
import time
from collections.abc import Iterator
from datetime import timedelta

import pytest

from oah.core.model.runs.timeout import TimeoutReason
from oah.ports.agent import TurnResult, TurnStatus
from tests.support.agents.turns import HeldTurn
from tests.support.harnesses.terminals import Bench, bench, sleep_argument, sleeping_pids

# One process, because starting `sleep` for each frame uses enough CPU on a slow machine to count as progress.
SPINNER = rf"""
{sys.executable} -IS -c '
import time
for i in range(9999):
    print("\r%s Working... (%ds)" % ("|/-\\"[i % 4], i), end="", flush=True)
    time.sleep(0.05)'
"""


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bench]:
    with bench(tmp_path_factory.mktemp("harness")) as made:
        yield made


@pytest.fixture
def harness(shared: Bench) -> Iterator[Bench]:
    yield shared.fresh()
    shared.close_agents()


def after(seconds: float) -> timedelta:
    return timedelta(seconds=seconds)


def ended(result: TurnResult, reason: TimeoutReason | None) -> None:
    assert (result.status, result.error_code) == (TurnStatus.TIMED_OUT, reason)
    assert result.tree_empty


@pytest.mark.parametrize("profile", ["shell", "exec"])
def test_silent_agent_hits_idle_timeout(harness: Bench, profile: str) -> None:
    ended(
        harness.turn(harness.open(profile), f"echo go; sleep {sleep_argument(7501)}", idle=after(0.8)),
        TimeoutReason.IDLE,
    )
    assert sleeping_pids(7501) == []


@pytest.mark.parametrize("profile", ["shell", "exec", "busy"])
def test_spinner_does_not_reset_idle_timeout(harness: Bench, profile: str) -> None:
    ended(harness.turn(harness.open(profile), SPINNER, idle=after(1.5)), TimeoutReason.IDLE)


def test_periodic_output_resets_idle_timeout(harness: Bench) -> None:
    result = harness.turn(
        harness.open("exec"), "for i in 1 2 3 4 5 6 7 8; do echo step; sleep 0.5; done", idle=after(3)
    )
    assert result.status is TurnStatus.COMPLETED


def test_cpu_progress_resets_idle_timeout(harness: Bench) -> None:
    work = "timeout 6 sh -c 'while :; do :; done'; echo done"
    result = harness.turn(harness.open("busy"), work, idle=after(4))
    assert (result.status, result.output) == (TurnStatus.COMPLETED, "done\n")
    ended(harness.turn(harness.open("exec"), work, idle=after(1.5)), TimeoutReason.IDLE)


def test_no_cpu_or_output_hits_idle_timeout(harness: Bench) -> None:
    ended(harness.turn(harness.open("busy"), "sleep 60"), TimeoutReason.IDLE)


def test_earliest_limit_sets_timeout_reason(harness: Bench) -> None:
    ended(harness.turn(harness.open("exec"), "sleep 60", timeout=20, deadline_in=after(0.3)), TimeoutReason.DEADLINE)
    ended(harness.turn(harness.open("exec"), "sleep 60", timeout=0.3, deadline_in=after(20)), TimeoutReason.RUN)
    ended(harness.turn(harness.open("shell"), "sleep 60", timeout=20, deadline_in=after(0)), TimeoutReason.DEADLINE)


@pytest.mark.parametrize("reason", [TimeoutReason.STEP, TimeoutReason.MODEL])
def test_external_timeout_ends_turn_immediately(harness: Bench, reason: TimeoutReason) -> None:
    class ReportingTurn(HeldTurn):
        def on_output(self, text: str) -> None:
            self.over = reason

    ended(
        harness.turn(
            harness.open("shell"), f"trap '' INT TERM; echo go; sleep {sleep_argument(7502)}", control=ReportingTurn()
        ),
        reason,
    )
    assert sleeping_pids(7502) == []


def test_idle_timeout_waits_for_external_progress_check(harness: Bench) -> None:
    timeouts: list[timedelta] = []
    asked_at: list[float] = []

    class ActiveTurn(HeldTurn):
        def idle_for(self, seen: timedelta) -> timedelta | None:
            timeouts.append(seen)
            asked_at.append(time.monotonic())
            return None if len(timeouts) <= 2 else timedelta(0) if len(timeouts) == 3 else seen

    ended(harness.turn(harness.open("exec"), "sleep 60", idle=after(0.4), control=ActiveTurn()), TimeoutReason.IDLE)
    assert len(timeouts) == 4
    assert after(0.4) <= timeouts[3] <= after(asked_at[3] - asked_at[1]), "the third answer restarts the idle timer"
