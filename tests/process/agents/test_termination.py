"""Test that a timeout lets an agent's processes clean up, and lets no further command of a script start."""

import sys
from datetime import timedelta

import pytest

from oah.core.model.runs.timeout import TimeoutReason
from oah.ports.agent import KillEscalation, TurnStatus
from tests.support.agents.turns import HeldTurn
from tests.support.harnesses.terminals import bench, sleep_argument, sleeping_pids

SLOW_COMMIT = """
git init -q . && echo one > a && git add a && echo two > a
printf '#!/bin/sh\\necho waiting; exec sleep 600\\n' > .git/hooks/pre-commit && chmod +x .git/hooks/pre-commit
git -c user.name=test -c user.email=test@example.com commit -qam two
"""
SLOW_CLEANUP = f"""
{sys.executable} -IS -c '
import pathlib, signal, sys, time
def clean(*_):
    time.sleep(0.2)
    pathlib.Path("lock").unlink()
    sys.exit(1)
signal.signal(signal.SIGTERM, clean)
pathlib.Path("lock").touch()
print("waiting", flush=True)
time.sleep(600)'
"""
WAIT = "sh -c 'echo waiting; exec sleep 600'"
SCRIPTS = {
    "git": (SLOW_COMMIT, ".git/index.lock"),
    "slow handler": (SLOW_CLEANUP, "lock"),
    "own session": ("setsid --wait " + SLOW_CLEANUP.lstrip(), "lock"),
    "TERM trap": (f"trap 'rm lock; exit 1' TERM; touch lock; {WAIT}", "lock"),
    "EXIT trap": (f"#!/bin/bash\ntrap 'rm lock' EXIT; touch lock; {WAIT}", "lock"),
}


class OverdueWhenWaiting(HeldTurn):
    def overdue(self):
        return TimeoutReason.RUN if "waiting" in self.text else None


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with bench(tmp_path_factory.mktemp("harness")) as made:
        yield made


@pytest.fixture
def harness(shared):
    yield shared.fresh()
    shared.close_agents()


@pytest.mark.parametrize("profile", ["shell", "exec"])
@pytest.mark.parametrize(("script", "lock"), SCRIPTS.values(), ids=SCRIPTS)
def test_timeout_leaves_no_lock(harness, tmp_path, profile, script, lock):
    result = harness.turn(
        harness.open(profile, cwd=str(tmp_path)),
        f"{script}\ntouch continued",
        control=OverdueWhenWaiting(),
        ladder=KillEscalation(terminate=timedelta(seconds=40)),
    )
    assert (result.status, result.error_code, result.tree_empty) == (TurnStatus.TIMED_OUT, TimeoutReason.RUN, True)
    assert not (tmp_path / lock).exists()
    assert not (tmp_path / "continued").exists()


@pytest.mark.parametrize("profile", ["shell", "exec"])
def test_timeout_kills_processes_that_ignore_signals(harness, profile):
    result = harness.turn(
        harness.open(profile),
        f"trap '' HUP TERM; echo waiting; sleep {sleep_argument(7601)}",
        control=OverdueWhenWaiting(),
        ladder=KillEscalation(terminate=timedelta(seconds=0.2)),
    )
    assert (result.status, result.tree_empty) == (TurnStatus.TIMED_OUT, True)
    assert sleeping_pids(7601) == []
