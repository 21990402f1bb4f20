"""Run one short seed and a drill on separate hosts. `make chaos` runs more seeds."""

import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.hosts.plan import plan_faults
from tests.support.source import ROOT

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(720)]

SEED = 378
SECONDS = 20


def test_peers_take_over_from_a_worker_and_a_leader_that_lose_a_store():
    assert [str(fault) for fault in plan_faults(SEED, SECONDS)] == ["cut worker s3", "cascade"]
    run_seed("chaos", SEED)


@pytest.mark.release
@pytest.mark.parametrize("seed", [1, 2], ids=["same-name", "other-name"])
def test_copy_of_a_busy_workers_disk_takes_no_run_and_loses_no_file(seed):
    run_seed("copy", seed)


def run_seed(target, seed):
    keep = Path(tempfile.gettempdir()) / "oah-chaos"
    command = [sys.executable, "-m", "tests.support.hosts", target, str(seed), "1", str(SECONDS), keep]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
