"""Test agent termination when the worker or PTY host is killed, stopped or delayed."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from oah.adapters.agents.host_client.connection import Connection, boottime
from oah.adapters.agents.terminal.io import TerminalReader
from oah.errors import Unavailable
from oah.ports.terminal import ExitCause, HostLost
from oah.testing import processes
from oah.testing.processes import stopped
from tests.support import eventually
from tests.support.harnesses.terminals import LONG, pass_time, pty_host, read_until, sleep_argument, sleeping_pids, spec

pytestmark = pytest.mark.expensive

TICKING = "(sleep {0}; echo never) & while :; do sleep 0.05; echo tick; done"
TREE = "trap '' HUP INT TERM; setsid sleep {0} & (env -i setsid sleep {0} &); echo up; sleep {0}"


class Worker:
    """The worker process of tests.support.harnesses.pty_worker."""

    def __init__(self, state_dir: Path, *, margin: float, life: float, options: tuple[str, ...] = ()) -> None:
        command = [
            sys.executable,
            "-m",
            "tests.support.harnesses.pty_worker",
            str(state_dir),
            str(margin),
            str(life),
            *options,
        ]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self.process.stdout is not None
        self.greeting = json.loads(self.process.stdout.readline())
        self.host = int(self.greeting["host"])

    def ask(self, *request: object) -> Any:
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(json.dumps(request) + "\n")
        self.process.stdin.flush()
        return json.loads(self.process.stdout.readline())

    def spawn_tree(self, number: int) -> int:
        pid = self.ask("spawn", f"agent-{number}", "bash", "-c", TREE.format(sleep_argument(number)))
        eventually(lambda: len(sleeping_pids(number)) == 3, description="three sleeps")
        return int(pid)

    def end(self) -> None:
        self.process.kill()
        self.process.wait()
        eventually(lambda: not processes.alive(self.host), description="the host ended by itself")
        for pipe in (self.process.stdin, self.process.stdout):
            if pipe is not None:
                pipe.close()


@pytest.fixture
def workers(tmp_path: Path) -> Iterator[Any]:
    started: list[Worker] = []

    def start(**more: Any) -> Worker:
        started.append(Worker(tmp_path, **{"margin": 1.0, "life": 5.0, **more}))
        return started[-1]

    yield start
    for worker in started:
        worker.end()


def none_left(number: int) -> bool:
    return sleeping_pids(number) == []


def test_a_killed_worker_takes_host_and_agents_with_it(workers: Any) -> None:
    worker = workers()
    worker.spawn_tree(7201)
    os.kill(worker.process.pid, signal.SIGKILL)
    eventually(lambda: none_left(7201), description="the agents are dead")
    eventually(lambda: not processes.alive(worker.host), description="the host ended")


def test_a_stopped_worker_loses_its_agents_at_the_deadline(workers: Any) -> None:
    worker = workers(life=3.0)
    worker.spawn_tree(7202)
    with stopped(worker.process.pid):
        assert len(sleeping_pids(7202)) == 3
        eventually(lambda: none_left(7202), within=10, description="the agents are dead")
        assert processes.alive(worker.host)


def test_a_silent_worker_loses_its_agents_at_the_deadline(workers: Any) -> None:
    worker = workers(life=2.0)
    worker.spawn_tree(7203)
    worker.ask("silent")
    eventually(lambda: none_left(7203), within=10, description="the agents are dead")


def test_a_killed_host_is_replaced_and_its_agents_are_dead_before(workers: Any) -> None:
    worker = workers()
    worker.spawn_tree(7204)
    os.kill(worker.host, signal.SIGKILL)
    eventually(lambda: none_left(7204), description="the agents are dead")
    fresh = eventually(lambda: worker.ask("host"), description="a new host")
    assert fresh != worker.host
    worker.host = fresh
    worker.spawn_tree(7205)


def test_next_worker_sweeps_after_worker_and_host_are_killed(workers: Any) -> None:
    """Detached processes survive a simultaneous kill until the worker restarts."""
    worker = workers()
    root = worker.spawn_tree(7206)
    with stopped(worker.host, worker.process.pid):
        os.kill(worker.process.pid, signal.SIGKILL)
        os.kill(worker.host, signal.SIGKILL)
        eventually(lambda: not processes.alive(root), description="the root died with its host")
        assert sleeping_pids(7206)
    successor = workers()
    assert successor.greeting["clean"]
    assert successor.greeting["killed"] >= 1
    assert none_left(7206)


def test_agent_outlives_a_stopped_host_only_if_its_lease_is_confirmed(tmp_path: Path) -> None:
    frozen: list[float] = []
    with pty_host(tmp_path, margin=6.0) as host:
        _start_again(host, frozen)
        specs = [replace(spec("sleep", "600"), deadline_boottime=boottime() + 3) for _ in range(2)]
        kept, lost = map(host.spawn, specs)
        with stopped(host.host_pid):
            pass_time(3.5)
        eventually(lambda: frozen, description="the worker is notified")
        host.extend({specs[0].agent_id: boottime() + 60})
        host.confirm_mark(begun_boottime=boottime())
        eventually(lambda: lost.poll() is not None, description="the unconfirmed agent is killed")
        eventually(lambda: processes.state(kept.pid) == "S", description="the confirmed agent continues")


def test_the_sweep_ends_a_host_that_still_stands_stopped(workers: Any) -> None:
    worker = workers()
    worker.spawn_tree(7208)
    os.kill(worker.host, signal.SIGSTOP)
    os.kill(worker.process.pid, signal.SIGKILL)
    worker.process.wait()
    assert sleeping_pids(7208), "the hang-up of the terminal reaches only the root's own group"
    successor = workers()
    assert successor.greeting["clean"]
    assert none_left(7208)
    eventually(lambda: not processes.alive(worker.host), description="the old host is dead")


def test_stalled_host_freezes_trees_until_fresh_mark(tmp_path: Path) -> None:
    """A stall of over half a margin freezes all trees. Only a mark started after the freeze thaws them."""
    frozen: list[float] = []
    with pty_host(tmp_path, margin=6.0) as host:
        _start_again(host, frozen)
        process = host.spawn(spec("bash", "-c", TICKING.format(sleep_argument(7209))))
        read_until(process, b"tick")
        with stopped(host.host_pid):
            host.confirm_mark(begun_boottime=boottime())
            pass_time(3.5)
            host.confirm_mark(begun_boottime=boottime())
        eventually(lambda: processes.state(process.pid) == "T", description="the tree is frozen")
        eventually(lambda: frozen, description="the worker is notified of the freeze")
        eventually(lambda: all(processes.state(pid) == "T" for pid in sleeping_pids(7209)))
        host.confirm_mark(begun_boottime=boottime())
        eventually(lambda: processes.state(process.pid) != "T", description="the tree goes on")
        while process.terminal.read(1 << 20, LONG / 1000):
            pass
        read_until(process, b"tick")
        assert process.poll() is None


def _start_again(host: Any, frozen: list[float]) -> None:
    """Install a freeze callback on a running host."""
    host._on_frozen = lambda: frozen.append(boottime())


def test_frozen_trees_die_when_no_mark_comes(tmp_path: Path) -> None:
    with pty_host(tmp_path, margin=1.0) as host:
        process = host.spawn(spec("bash", "-c", TREE.format(sleep_argument(7210))))
        eventually(lambda: len(sleeping_pids(7210)) == 3, description="three sleeps")
        with stopped(host.host_pid):
            host.confirm_mark(begun_boottime=boottime())
            pass_time(1.2)
        notice = process.wait(LONG)
        assert notice is not None
        assert notice.cause is ExitCause.LATE
        assert notice.tree_empty
        assert none_left(7210)


def test_thaw_leaves_previously_stopped_process_stopped(tmp_path: Path) -> None:
    with pty_host(tmp_path, margin=6.0) as host:
        process = host.spawn(spec("bash", "-c", f"sleep {sleep_argument(7211)} & echo up; wait"))
        read_until(process, b"up")
        (sleeper,) = eventually(lambda: sleeping_pids(7211))
        os.kill(sleeper, signal.SIGSTOP)
        with stopped(host.host_pid):
            pass_time(3.5)
        eventually(lambda: processes.state(process.pid) == "T", description="the tree is frozen")
        host.confirm_mark(begun_boottime=boottime())
        eventually(lambda: processes.state(process.pid) == "S", description="the shell goes on")
        assert processes.state(sleeper) == "T"


@pytest.mark.journey
def test_an_interactive_shell_does_not_notice_a_freeze(tmp_path: Path) -> None:
    """Parents stop first and resume last. Otherwise the shell would treat its foreground job as suspended."""
    with pty_host(tmp_path, margin=6.0) as host:
        process = host.spawn(spec("bash", "--norc", "-i"))
        process.terminal.write(b"echo st'art'; sleep 5; echo done=$?\n", LONG)
        read_until(process, b"start")
        with stopped(host.host_pid):
            pass_time(3.5)
        eventually(lambda: processes.state(process.pid) == "T", description="the tree is frozen")
        host.confirm_mark(begun_boottime=boottime())
        seen = read_until(process, b"done=0")
        assert b"Stopped" not in seen


def test_host_loss_reports_affected_agents(tmp_path: Path) -> None:
    lost: list[HostLost] = []
    with pty_host(tmp_path) as host:
        host._on_lost = lost.append
        process = host.spawn(spec("bash", "-c", TREE.format(sleep_argument(7212))))
        eventually(lambda: len(sleeping_pids(7212)) == 3, description="three sleeps")
        os.kill(host.host_pid, signal.SIGKILL)
        notice = process.wait(LONG)
        assert notice is not None
        assert (notice.cause, notice.tree_empty) == (ExitCause.HOST_LOST, True)
        assert none_left(7212)
        eventually(lambda: lost, description="the loss is reported")
        assert lost[0].agent_ids == (process.agent_id,)
        assert lost[0].unkilled == ()
        assert host.live_agent_ids() == ()
        fresh = host.spawn(spec("true"))
        assert fresh.wait(LONG) is not None


def test_a_host_that_does_not_answer_can_be_abandoned(tmp_path: Path) -> None:
    """After one period without acknowledgement, lease confirmation stops and the worker kills the trees itself."""
    with pty_host(tmp_path) as host:
        process = host.spawn(spec("bash", "-c", TREE.format(sleep_argument(7213))))
        eventually(lambda: len(sleeping_pids(7213)) == 3, description="three sleeps")
        os.kill(host.host_pid, signal.SIGSTOP)
        requested = boottime()
        host.extend({})
        pass_time(0.3)
        assert host.responded_at() < requested
        host.abandon("no acknowledgement")
        notice = process.wait(LONG)
        assert notice is not None
        assert notice.cause is ExitCause.HOST_LOST
        assert none_left(7213)


def test_reaping_orphans_preserves_other_exit_statuses(tmp_path: Path) -> None:
    with pty_host(tmp_path) as host:
        child = subprocess.Popen(["sh", "-c", "read x; exit 7"], stdin=subprocess.PIPE)
        process = host.spawn(spec("bash", "-c", TREE.format(sleep_argument(7214))))
        assert child.stdin is not None
        child.stdin.close()
        eventually(lambda: processes.state(child.pid) == "Z", description="the other child has exited")
        os.kill(host.host_pid, signal.SIGKILL)
        assert process.wait(LONG) is not None
        assert child.wait(60) == 7


def test_a_spawn_without_a_host_waits_for_the_next_one(tmp_path: Path) -> None:
    """Otherwise each run claimed meanwhile would use a recovery attempt."""
    with pty_host(tmp_path) as host:
        lost = host.host_pid
        os.kill(lost, signal.SIGSTOP)
        host.abandon("test")
        notice = host.spawn(spec("true")).wait(LONG)
        assert notice is not None
        assert notice.cause is ExitCause.EXITED
        assert host.host_pid not in (0, lost)


def test_host_loss_fails_spawn_after_cleanup(tmp_path: Path) -> None:
    with pty_host(tmp_path) as host:
        os.kill(host.host_pid, signal.SIGSTOP)
        with ThreadPoolExecutor(1) as pool:
            requested = pool.submit(host.spawn, spec("true"))
            eventually(lambda: host.live_agent_ids(), description="asked: it may live from now on")
            host.abandon("test")
            error = requested.exception(timeout=10)
        assert isinstance(error, Unavailable)
        assert error.code == "host_lost"
        assert host.live_agent_ids() == ()


@pytest.mark.release
def test_agents_outlive_deadline_without_deadman(workers: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OAH_TESTING_DEADMAN_OFF", "1")
    worker = workers(life=3.0, options=("deadman-off",))
    worker.spawn_tree(7215)
    with stopped(worker.process.pid):
        pass_time(5)
        assert len(sleeping_pids(7215)) == 3
    os.kill(worker.process.pid, signal.SIGKILL)
    eventually(lambda: none_left(7215), description="without a worker they die all the same")


def test_a_host_responds_even_if_the_worker_is_late_in_reading_it():
    """A slow disk or a burst of starts can hold up the thread that reads the host. That must not cost the agents."""
    reader = TerminalReader()  # It is never started.
    connection = Connection(
        margin_seconds=60,
        deadman_enabled=True,
        kills_worker=False,
        reader=reader,
        on_message=print,
        on_gone=lambda *_: None,
    )
    try:
        connection.open()
        requested = boottime()
        assert connection.responded_at() < requested
        connection.send_best_effort("extend", {})
        eventually(lambda: connection.responded_at() >= requested, description="a response")
    finally:
        connection.destroy()
        reader.stop()


def test_a_host_responds_by_starting_agents(tmp_path):
    """In a burst of starts, an acknowledgement waits behind all of them."""
    with pty_host(tmp_path) as host:
        requested = boottime()
        host.spawn(spec("cat"))
        assert host.responded_at() >= requested
