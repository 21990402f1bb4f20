"""Test that thousands of runs leak no descriptors, processes, zombies or threads."""

import io
import logging
import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from operator import le
from pathlib import Path

import pytest

from oah.ports.agent import TurnStatus
from oah.testing import processes
from tests.support import eventually
from tests.support.harnesses.terminals import LONG, Bench, bench, read_all, resident_kib, spec
from tests.support.plugins.ordering import FULL

pytestmark = pytest.mark.system  # Only root can count the PTY host's descriptors.

DONE = TurnStatus.COMPLETED


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[Bench]:
    with bench(tmp_path) as made:
        yield made


def resource_counts(*pids: int) -> list[int]:
    """Count this process's threads and each process's descriptors."""
    return [threading.active_count(), *(processes.descriptors(pid) for pid in (os.getpid(), *pids))]


def zombies(*parents: int) -> set[int]:
    """Return zombie children of this process and the given parents."""
    return {
        pid for parent in (os.getpid(), *parents) for pid in processes.children(parent) if processes.state(pid) == "Z"
    }


@contextmanager
def nothing_left(harness: Bench) -> Iterator[None]:
    """Assert that neither this process nor the host leaks resources. Ignore orphans adopted from earlier tests."""
    pid = harness.host.host_pid
    before, others = resource_counts(pid), zombies(pid)
    yield
    assert harness.host.live_agent_ids() == ()
    assert harness.host.host_pid == pid
    eventually(
        lambda: all(map(le, resource_counts(pid), before, strict=True)),
        description=f"threads, descriptors as before: {before}, not {resource_counts(pid)}",
    )
    eventually(lambda: zombies(pid) <= others, description="no zombie")
    assert processes.children(pid) == []


RUNS = 5_000 if FULL else 1_000


def test_thousands_of_runs_leave_nothing(harness: Bench) -> None:
    """Reuse warm agents, starting a fresh one every 250 runs."""

    def session(number: int) -> int:
        done = 0
        for turn in range(5):
            agent = harness.agents.open(_spec(harness, f"{number}-{turn}"))
            done += sum(harness.turn(agent, f"[[say {turn}]]").status is DONE for turn in range(RUNS // 20))
            assert agent.close(timedelta(seconds=1))
        return done

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda n: harness.once("true").status, range(8)))
        harness.close_agents()
        with nothing_left(harness):
            assert sum(pool.map(session, range(4))) == RUNS


SPAWNS = 5_000 if FULL else 500


def test_spawning_with_busy_threads_leaks_nothing(harness: Bench) -> None:
    """Threads that log and allocate would hold locks during an in-process fork."""
    over, log = threading.Event(), logging.getLogger("tests.busy")
    log.addHandler(logging.StreamHandler(io.StringIO()))

    def busy() -> None:
        while not over.wait(0.02):
            log.warning("%s", [str(number) for number in range(20)])

    def start(number: int) -> None:
        process = harness.host.spawn(spec("sh", "-c", f"exit {number % 100}"))
        notice = process.wait(LONG)
        assert notice is not None
        assert notice.exit_code == number % 100
        read_all(process)
        process.terminal.close()

    start(0)
    with nothing_left(harness), ThreadPoolExecutor(30) as threads, ThreadPoolExecutor(4) as pool:
        for _ in range(30):
            threads.submit(busy)
        try:
            points = []
            for part in range(5):
                list(pool.map(start, range(part * SPAWNS // 5, (part + 1) * SPAWNS // 5)))
                points.append((*resource_counts(harness.host.host_pid)[1:], resident_kib(harness.host.host_pid)))
        finally:
            over.set()
    descriptors = [point[:2] for point in points]
    assert all(a - b <= 4 for point in descriptors for a, b in zip(point, descriptors[0], strict=True)), points
    assert points[-1][2] - points[1][2] < 2048, f"the host grows: {points}"


def _spec(harness: Bench, name: str):  # type: ignore[no-untyped-def]
    from oah.adapters.agents.host_client.connection import boottime
    from oah.ports.agent import AgentSpec

    return AgentSpec(
        agent_id=f"leak-{name}",
        session_id=f"ses-{name}",
        workspace_id="default",
        profile="scripted",
        run_id="run_0",
        attempt=1,
        worker_id="w.1",
        cwd=str(harness.directory),
        home=str(harness.directory / "home"),
        deadline_boottime=boottime() + 300,
    )


def test_programs_and_screens_leave_nothing(harness: Bench) -> None:
    harness.once("true")
    agent = harness.open("inky")
    harness.turn(agent, "hello")
    harness.close_agents()
    with nothing_left(harness):
        for _ in range(20):
            assert harness.once("true").status is DONE
        for _ in range(2):
            agents = [harness.open("inky") for _ in range(2)]
            assert all(harness.turn(agent, "hello").status is DONE for agent in agents)
            harness.close_agents()
