"""Test killing or stopping the worker, PTY host or both while an agent and a detached grandchild run.

Cases run concurrently on separate workers, and a spare takes over. No agent may write to the ledger after its successor
starts. One worker has its deadman disabled as a negative control.
"""

import os
import signal
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from oah.testing import processes
from tests.support.harnesses.arena import FleetHarness, first_long, ledger_line, open_fleet_harness, writers
from tests.support.servers.servers_sql import PostgresServer
from tests.support.waiting import eventually

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

HARMS = ("worker killed", "worker stopped", "host killed", "host stopped", "both killed", "both stopped")
VIOLATION = "worker stopped, deadman off"
SUCCESSOR, UNARMED = "worker-1", "worker-2"


@dataclass
class Case:
    """A fault case with an active run and a queued run."""

    harm: str
    session: str
    run: str
    behind: str
    worker: str
    worker_pid: int
    host_pid: int


Cases = dict[str, Case]


@pytest.fixture(scope="module")
def arena(postgres_server: PostgresServer) -> Iterator[FleetHarness]:
    options = {"OAH_WORKER__HEARTBEAT_SECONDS": "1", "OAH_WORKER__DRAIN_GRACE_SECONDS": "1"}
    own = {SUCCESSOR: {"OAH_WORKER__SLOTS": "8"}, UNARMED: {"OAH_TESTING_DEADMAN_OFF": "1"}}
    with open_fleet_harness(
        postgres_server, workers=2 + len(HARMS), slots=1, env=options, own=lambda *_: own
    ) as opened:
        yield opened


@pytest.fixture(scope="module")
def cases(arena: FleetHarness) -> Iterator[Cases]:
    """Inject all faults and wait for recovery of all but the last case."""
    found = _begin(arena)
    for case in found.values():
        _inject_fault(case)
    both = found["both killed"]
    arena.fleet.wait_exit(both.worker)
    with processes.stopped(arena.fleet.pids["controller"]):  # Keep it from recovering first.
        arena.fleet.restart(both.worker)
        arena.wait(
            lambda: arena.events(both.run, "run.recovered"), both.run, within=30, description="its own worker does it"
        )
    arena.wait_done(*[run for case in found.values() for run in (case.run, case.behind)], within=60)
    yield found
    for case in found.values():
        _continue(case)


def _begin(arena: FleetHarness) -> Cases:
    victims = [name for name in arena.fleet.pids if name.startswith("worker") and name != SUCCESSOR]
    arena.only(*victims)
    begun: dict[str, tuple[str, str, str]] = {}
    for number in range(len(victims)):
        session = arena.session("exec" if number % 2 else "shell")
        run = arena.submit(session, first_long(100, "grandchild"))
        behind = arena.submit(session, ledger_line(0.1))
        begun[run] = (session, run, behind)
    worker = {arena.wait_lives(run): run for run in begun}
    assert worker.keys() == set(victims)
    harms = dict(zip([UNARMED, *sorted(worker.keys() - {UNARMED})], [VIOLATION, *HARMS], strict=True))
    found = {}
    for name, harm in harms.items():
        case = Case(harm, *begun[worker[name]], name, arena.fleet.pids[name], arena.fleet.host_pid(name))
        arena.wait(
            lambda case=case: len(_pids(arena, case, 1)) == 2, case.run, within=15, description="two of them write"
        )
        found[harm] = case
    arena.only(SUCCESSOR, *victims)
    return found


def _inject_fault(case: Case) -> None:
    target, action = case.harm.split(",")[0].split()
    pids = {"worker": [case.worker_pid], "host": [case.host_pid], "both": [case.host_pid, case.worker_pid]}[target]
    for pid in pids:  # Stop both first, so neither reacts to the other's death.
        os.kill(pid, signal.SIGSTOP if action == "stopped" or target == "both" else signal.SIGKILL)
    if (target, action) == ("both", "killed"):
        for pid in pids:
            os.kill(pid, signal.SIGKILL)


def _continue(case: Case) -> None:
    for pid in (case.host_pid, case.worker_pid):
        if processes.alive(pid):
            os.kill(pid, signal.SIGCONT)


def _pids(arena: FleetHarness, case: Case, attempt: int) -> set[int]:
    return {line.pid for line in arena.lines(case.run, attempt)}


REASONS = {
    "worker killed": "worker_lost",
    "worker stopped": "worker_lost",
    "host killed": "host_lost",
    "host stopped": "host_lost",
    "both killed": "worker_restarted",
}


@pytest.mark.parametrize("harm", REASONS)
def test_the_tree_is_dead_before_its_successor_begins(arena: FleetHarness, cases: Cases, harm: str) -> None:
    case = cases[harm]
    for run in (case.run, case.behind):
        assert arena.run(run)["status"] == "completed", arena.story(run)
    first, second = arena.attempts(case.run)
    assert (first["outcome"], second["reason"], second["outcome"]) == ("worker_lost", "recovered", "completed")
    [event] = arena.events(case.run, "run.recovered")
    assert event["data"]["reason"] == REASONS[harm], arena.story(case.run)
    assert not [pid for pid in _pids(arena, case, 1) if processes.alive(pid)]
    arena.check(case.session)


def test_host_loss_is_recovered_before_lease_expiry(arena: FleetHarness, cases: Cases) -> None:
    """The worker knows immediately that its agents are dead."""
    for harm in ("host killed", "host stopped"):
        recovered = arena.events(cases[harm].run, "run.recovered")[0]
        assert recovered["data"]["by"].startswith(cases[harm].worker), arena.story(cases[harm].run)


def test_checker_detects_overlap_without_deadman(arena: FleetHarness, cases: Cases) -> None:
    """Negative control: nothing kills the process tree, so the checker must report it."""
    case = cases[VIOLATION]
    assert arena.run(case.run)["status"] == "completed"
    found = arena.violations(case.session)
    assert {violation.kind for violation in found} == {"overlap"}
    assert len(found) >= 2
    old = _pids(arena, case, 1)
    assert all(map(processes.alive, old))
    _continue(case)
    eventually(lambda: not any(map(processes.alive, old)), within=10, description="the worker kills the old agents")


def test_agents_overlap_when_worker_and_host_are_stopped(arena: FleetHarness, cases: Cases) -> None:
    """This is a documented risk. The old agents cannot write to the store, and die when either process resumes."""
    case = cases["both stopped"]
    assert arena.run(case.run)["attempt"] == 2
    old = _pids(arena, case, 1)
    assert len(old) == 2
    assert all(map(processes.alive, old)), "this limit no longer exists: update the docs and this test"
    assert {violation.kind for violation in arena.violations(case.session)} == {"overlap"}
    _continue(case)
    eventually(lambda: not any(map(processes.alive, old)), within=10, description="the old tree is dead")
    assert [each["outcome"] for each in arena.attempts(case.run)] == ["worker_lost", "completed"]


def test_all_workers_resume_without_leftover_agents(arena: FleetHarness, cases: Cases) -> None:
    for case in cases.values():
        _continue(case)
    arena.fleet.restart(cases["worker killed"].worker)
    arena.fleet.wait_workers()
    wanted = {cases["worker stopped"].worker, cases["both stopped"].worker}

    def everybody_worked() -> bool:
        """Submit another batch, until the previously stopped workers have claimed runs."""
        runs = [arena.submit(arena.session(), ledger_line(0.5)) for _ in range(14)]
        assert {row["status"] for row in arena.wait_done(*runs, within=40)} == {"completed"}
        done.update(attempt["worker_id"].rpartition(".")[0] for run in runs for attempt in arena.attempts(run))
        return done >= wanted

    done: set[str] = set()
    eventually(everybody_worked, within=90, description=f"{wanted} work again")
    assert not writers(arena.ledger)
    assert arena.unexplained() == []
