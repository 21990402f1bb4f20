"""Test that processes forked by the nursery behave like fresh interpreters."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from oah import __version__
from oah.cli.supervisor.process import ChildSpec, ProcessHandle, SupervisedProcess, spawn_child
from oah.errors import Unavailable
from oah.testing.nursery import Nursery
from oah.testing.processes import alive, descriptors
from tests.support import eventually
from tests.support.plugins.warm import warm

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def nursery() -> Iterator[Nursery]:
    with Nursery() as opened:
        yield opened


class ChildHandle:
    """A child process and the write end of its lifeline pipe."""

    def __init__(self, starter: Nursery | None, directory: Path, *words: str, **env: str) -> None:
        watched, self.lifeline = os.pipe()
        variables = {**os.environ, "PYTHONUNBUFFERED": "1", "OAH_CONFIG": os.devnull, **env}
        start = starter or spawn_child
        try:
            self.process: ProcessHandle = start(words, lifeline=watched, env=variables, cwd=directory)
        finally:
            os.close(watched)

    def end(self) -> tuple[int, str]:
        """Wait for exit and return the exit code and output."""
        assert self.process.stdout is not None
        printed = self.process.stdout.read().decode()
        os.close(self.lifeline)
        return self.process.wait(20), printed


def serving(nursery: Nursery, directory: Path) -> ChildHandle:
    """Start a standalone API and wait until it listens."""
    env = {"OAH_DATA_DIR": str(directory / "d"), "OAH_DATABASE_URL": f"sqlite:///{directory}/oah.db"}
    life = ChildHandle(nursery, directory, "api", OAH_REDIS_URL="memory://", OAH_API_PORT="0", **env)
    assert life.process.stdout is not None
    assert any(b"listening" in line for line in life.process.stdout)
    return life


@pytest.mark.parametrize(
    "words",
    [("version",), ("run", "--nonsense"), ("config", "show", "--json"), ("worker", "run"), ("session", "list")],
    ids=" ".join,
)
def test_forked_command_matches_fresh_interpreter(nursery: Nursery, tmp_path: Path, words: tuple[str, ...]) -> None:
    env = {"OAH_LEASE_SECONDS": "7", "OAH_REDIS_URL": "memory://", "OAH_API_URL": "http://127.0.0.1:1"}
    forked, fresh = (ChildHandle(each, tmp_path, *words, **env).end() for each in (nursery, None))
    assert forked == fresh
    assert forked[1]


@pytest.mark.system  # Only root can read the /proc entries of a worker.
def test_child_has_own_session_and_descriptors(nursery: Nursery, short_tmp: Path) -> None:
    life = serving(nursery, short_tmp)
    pid = life.process.pid
    try:
        assert os.getsid(pid) == pid != os.getpgid(nursery.pid)
        assert os.readlink(f"/proc/{pid}/cwd") == str(short_tmp)
        assert os.readlink(f"/proc/{pid}/fd/0") == os.devnull
        assert os.readlink(f"/proc/{pid}/fd/1") == os.readlink(f"/proc/{pid}/fd/2")
        # Of a child's descriptors, the nursery retains only the connection for its exit code.
        eventually(lambda: descriptors(nursery.pid) == 4 + 1)
        assert life.process.poll() is None
        with pytest.raises(subprocess.TimeoutExpired):
            life.process.wait(0.01)
        life.process.send_signal(signal.SIGTERM)
        assert life.process.wait(20) == 0
        life.process.send_signal(signal.SIGKILL)
        assert life.process.poll() == 0
    finally:
        os.close(life.lifeline)


def test_killed_child_is_reported_then_reaped(nursery: Nursery, short_tmp: Path) -> None:
    life = serving(nursery, short_tmp)
    pid = life.process.pid
    life.process.send_signal(signal.SIGKILL)
    eventually(lambda: not alive(pid), within=10, description="it is dead")
    assert Path(f"/proc/{pid}").exists()
    # The process exits only after its other threads do.
    assert life.process.wait(60) == -signal.SIGKILL == life.process.poll()
    assert not Path(f"/proc/{pid}").exists()
    os.close(life.lifeline)


def test_child_exits_with_supervisor(nursery: Nursery, short_tmp: Path) -> None:
    life = serving(nursery, short_tmp)
    os.close(life.lifeline)
    assert life.process.wait(20) == 0


def test_another_environment_gets_a_fresh_interpreter(nursery: Nursery, tmp_path: Path) -> None:
    same, other = (ChildHandle(nursery, tmp_path, "version", **env) for env in ({"PATH": "/bin"}, {"TZ": "UTC+9"}))
    assert not isinstance(same.process, subprocess.Popen)
    assert isinstance(other.process, subprocess.Popen)
    assert same.end() == other.end()


def test_fleets_of_this_suite_are_forked(start_fleet) -> None:
    """A variable that only some fixture sets would silently cost every fleet several seconds per process."""
    fleet = start_fleet(api_with_workers=True, redis_url="memory://", lease_seconds=30)
    assert {psutil.Process(pid).ppid() for pid in fleet.pids.values()} == {warm().pid}


def test_supervised_child_restarts_from_nursery(nursery: Nursery, tmp_path: Path) -> None:
    spec = ChildSpec("c", ["version"], {**os.environ, "OAH_DATA_DIR": str(tmp_path)})
    child = SupervisedProcess(spec, sink=lambda name, line: None, cwd=tmp_path, starter=nursery)
    pids = set()
    for _ in range(2):
        child.start()
        pids.add(child.pid)
        assert child.wait(20) == 0
        assert list(child.last_lines) == [__version__]
    child.close()
    assert len(pids) == 2


def test_dead_nursery_raises_unavailable(short_tmp: Path) -> None:
    """Existing children survive, but their exit status is lost and no more can start."""
    with Nursery() as nursery:
        life = serving(nursery, short_tmp)
        os.kill(nursery.pid, signal.SIGKILL)
        eventually(lambda: not alive(nursery.pid), within=10, description="the nursery is dead")
        assert life.process.poll() is None
        with pytest.raises(Unavailable, match="nursery"):
            ChildHandle(nursery, short_tmp, "version")
        life.process.send_signal(signal.SIGTERM)
        with pytest.raises(Unavailable, match="nursery"):
            life.process.wait(20)
        os.close(life.lifeline)


def test_nursery_exits_with_owner() -> None:
    code = (
        "import os, signal\nfrom oah.testing.nursery import Nursery\n"
        "print(Nursery().pid, flush=True)\nos.kill(os.getpid(), signal.SIGKILL)\n"
    )
    done = subprocess.run([sys.executable, "-c", code], stdout=subprocess.PIPE, text=True, timeout=30, check=False)
    assert done.returncode == -signal.SIGKILL
    eventually(lambda: not alive(int(done.stdout)), within=20, description="the nursery has ended")
