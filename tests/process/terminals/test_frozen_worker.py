"""The PTY host ends a worker that computes without letting its other threads run."""

import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

pytestmark = [pytest.mark.process, pytest.mark.expensive, pytest.mark.timeout(90)]

LEASE_SECONDS = 1.2
WORKER = f"""
import pathlib, re, sys
from datetime import timedelta
from oah.adapters.agents.host_client.client import PtyHostClient

def match_forever():
    re.match("(a+)+b", "a" * 99)

margin = timedelta(seconds={LEASE_SECONDS} / 6)
kills = sys.argv[2] == "True"
host = PtyHostClient(state_dir=pathlib.Path(sys.argv[1]), worker_id="w", margin=margin, kills_worker=kills)
host.start()
print("started", flush=True)
if input() == "freeze":
    match_forever()
host.stop()
"""


@contextmanager
def start_worker(directory, *, kills):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-c", WORKER, directory, str(kills)], text=True, **pipes) as worker:
        try:
            assert worker.stdout.readline() == "started\n", worker.stderr.read()
            yield worker
        finally:
            worker.kill()


@pytest.mark.journey
def test_frozen_worker_is_killed_and_says_where_it_was(tmp_path):
    with start_worker(tmp_path, kills=True) as worker:
        _, log = worker.communicate("freeze\n", timeout=60)
    assert worker.returncode == -signal.SIGKILL
    assert "the worker is frozen" in log and "in match_forever" in log


@pytest.mark.release
def test_embedded_worker_only_writes_its_stacks(tmp_path):
    with start_worker(tmp_path, kills=False) as worker:
        print("freeze", file=worker.stdin, flush=True)
        assert any("in match_forever" in line for line in worker.stderr)
        with pytest.raises(subprocess.TimeoutExpired):
            worker.wait(2 * LEASE_SECONDS)


def test_worker_survives_a_stop_of_three_leases(tmp_path):
    with start_worker(tmp_path, kills=True) as worker:
        worker.send_signal(signal.SIGSTOP)
        with pytest.raises(subprocess.TimeoutExpired):
            worker.wait(3 * LEASE_SECONDS)
        worker.send_signal(signal.SIGCONT)
        _, log = worker.communicate("end\n", timeout=60)
    assert (worker.returncode, "the worker is frozen" in log) == (0, False)
