"""Helper programs share a launcher, but nothing else. tests/system/test_isolation.py covers each mechanism."""

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta

import pytest

from oah.adapters.agents.host.sandbox.launcher_pool import MAX_IDLE, Command, LauncherPool, StartFailed
from oah.testing import processes
from tests.support import eventually

DAEMON = "setsid sh -c 'echo $$ > new; mv new daemon; exec sleep 600' & until [ -e daemon ]; do sleep 0.01; done"
HOLD = "echo $PPID $$ > started; mv started held; exec sleep 600"


@pytest.fixture
def pool():
    with closing(LauncherPool()) as opened:
        yield opened


@pytest.fixture
def shell(pool, tmp_path):
    def run(script, *, seconds=60, stdin=b"", **env):
        command = Command(argv=("sh", "-c", script), cwd=str(tmp_path), env={"PATH": os.defpath, **env})
        return pool.run(command, timeout=timedelta(seconds=seconds), stdin=stdin)

    return run


def has_ended(pid):
    return processes.state(int(pid)) in ("", "Z")


def await_hold(directory):
    eventually((directory / "held").exists, within=60)
    return map(int, (directory / "held").read_text().split())


def test_streams_and_status_arrive_whole(shell):
    data = os.urandom(3_000_000)
    done = shell("cat; echo $NAME >&2; exit 3", stdin=data, NAME="é\udcff")
    assert (done.returncode, done.stdout == data, done.stderr) == (3, True, "é".encode() + b"\xff\n")
    assert shell("kill -PIPE $$").returncode == -signal.SIGPIPE


def test_next_command_gets_the_same_launcher_but_no_variable_descriptor_or_process(shell, tmp_path):
    launcher = shell(f"{DAEMON}; echo $PPID", SECRET="dummy-secret").stdout
    assert has_ended((tmp_path / "daemon").read_text())
    assert shell("echo $PPID$SECRET; ls /proc/$$/fd; umask").stdout == launcher + b"0\n1\n2\n0022\n"


@pytest.mark.parametrize("change", [{"cwd": "/missing"}, {"argv": ("missing",)}, {"argv": ("sh", "\0")}])
def test_command_that_cannot_start_says_why_and_keeps_its_launcher(pool, shell, change):
    launcher = shell("echo $PPID").stdout
    with pytest.raises(StartFailed, match=r"missing|null byte"):
        pool.run(Command(**{"argv": ("true",), **change}), timeout=timedelta(seconds=60))
    assert shell("echo $PPID").stdout == launcher


def test_timeout_kills_the_command_and_its_daemon(shell, tmp_path):
    def times_out_after_the_start():
        with pytest.raises(TimeoutError, match=r"sh took more than 0\.5 s"):
            shell(f"{DAEMON}; {HOLD}", seconds=0.5)
        return (tmp_path / "held").exists()

    eventually(times_out_after_the_start, within=60)
    assert all(map(has_ended, (*await_hold(tmp_path), (tmp_path / "daemon").read_text())))
    assert shell("true").returncode == 0


def test_killed_launcher_fails_its_command_and_is_replaced(shell, tmp_path):
    with ThreadPoolExecutor(1) as threads:
        running = threads.submit(shell, f"sleep 600 & echo $! > child; {HOLD}")
        launcher, command = await_hold(tmp_path)
        os.kill(launcher, signal.SIGKILL)
        with pytest.raises(ConnectionError, match="launcher ended during the command"):
            running.result()
    eventually(lambda: has_ended(command) and has_ended((tmp_path / "child").read_text()))
    idle = int(shell("echo $PPID").stdout)
    os.kill(idle, signal.SIGKILL)
    eventually(lambda: has_ended(idle))
    assert shell("echo again").stdout == b"again\n"
    assert not os.path.exists(f"/proc/{launcher}") and not os.path.exists(f"/proc/{idle}")


def test_killed_idle_launcher_gets_no_process_group_killed(shell, monkeypatch):
    """The ID of its last command may belong to another process by now."""
    idle = int(shell("echo $PPID").stdout)
    signalled = []
    monkeypatch.setattr(os, "killpg", lambda *arguments: signalled.append(arguments))
    os.kill(idle, signal.SIGKILL)
    eventually(lambda: has_ended(idle))
    assert (shell("echo again").stdout, signalled) == (b"again\n", [])


def test_launcher_and_its_command_end_with_a_killed_worker(tmp_path):
    program = (
        "import datetime, os, sys; from oah.adapters.agents.host.sandbox.launcher_pool import Command, LauncherPool; "
        "LauncherPool().run(Command(argv=sys.argv[1:], cwd=os.getcwd()), timeout=datetime.timedelta(hours=1))"
    )
    with subprocess.Popen(
        [sys.executable, "-c", program, "/bin/sh", "-c", f"{DAEMON}; {HOLD}"], cwd=tmp_path
    ) as worker:
        try:
            pids = [*await_hold(tmp_path), (tmp_path / "daemon").read_text()]
        finally:
            worker.kill()
    eventually(lambda: all(map(has_ended, pids)), within=60)


def test_commands_run_side_by_side_and_few_launchers_stay(shell):
    count = MAX_IDLE + 2
    script = f"touch $$; until [ $(ls | wc -l) = {count} ]; do sleep 0.05; done; echo $PPID"
    with ThreadPoolExecutor(count) as threads:
        launchers = {done.stdout for done in threads.map(shell, [script] * count)}
    assert (len(launchers), sum(map(has_ended, launchers))) == (count, 2)
