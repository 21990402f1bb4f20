"""Tests for the lock that allows one `oah up` per data directory."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from oah.cli.main import oah
from oah.cli.supervisor.instance_lock import instance_lock
from oah.errors import Conflict

HOLDER = """
import sys, time
from pathlib import Path
from oah.cli.supervisor.instance_lock import instance_lock
with instance_lock(Path(sys.argv[1])):
    print("held", flush=True)
    time.sleep(60)
"""


def test_second_instance_is_rejected_with_holder_pid(tmp_path: Path) -> None:
    at = tmp_path / "d"
    with instance_lock(at):
        result = CliRunner().invoke(oah, ["up", "--data-dir", str(at)])
        assert result.exit_code == 4
        assert f"oah up is already running on {at} (pid {os.getpid()})" in result.stderr
        assert "--data-dir" in result.stderr
        assert sorted(os.listdir(at)) == ["up.lock"]
    with instance_lock(at), instance_lock(tmp_path / "other"):
        pass


def test_lock_is_released_when_holder_is_killed(tmp_path: Path) -> None:
    with subprocess.Popen([sys.executable, "-c", HOLDER, str(tmp_path)], stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None and holder.stdout.readline() == b"held\n"
        with pytest.raises(Conflict, match=f"pid {holder.pid}"), instance_lock(tmp_path):
            pass
        holder.send_signal(signal.SIGKILL)
        holder.wait()
        with instance_lock(tmp_path):
            pass
