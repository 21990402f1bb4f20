"""Test leadership, recovery and wake-ups with two controllers and two workers."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from oah.testing import processes
from tests.support.harnesses.arena import FleetHarness, Own, first_long, open_fleet_harness
from tests.support.servers.servers_redis import RealServer
from tests.support.servers.servers_sql import PostgresServer
from tests.support.waiting import eventually

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

PROCESSES = ("api", "controller", "controller-2", "worker-1", "worker-2")
LEADER = "oah:{g}:leader"
LEADER_LEASE = 3.0


def named(_: Path, __: str, redis: RealServer) -> Own:
    """Set each process's Redis client name."""
    return {name: {"OAH_REDIS_URL": f"{redis.url}?client_name={name}"} for name in PROCESSES}


@pytest.fixture(scope="module")
def opened(postgres_server: PostgresServer) -> Iterator[FleetHarness]:
    env = {"OAH_CONTROLLER__LEADER_LEASE_SECONDS": f"{LEADER_LEASE:g}", "OAH_CONTROLLER__LEADER_RENEW_SECONDS": "1"}
    with open_fleet_harness(
        postgres_server, workers=2, slots=2, controllers=2, lease_seconds=6, own=named, env=env
    ) as arena:
        yield arena


@pytest.fixture
def arena(opened: FleetHarness) -> Iterator[FleetHarness]:
    """Restart missing processes and check invariants afterwards."""
    for name in PROCESSES:
        if name not in opened.fleet.pids:
            opened.fleet.restart(name)
    opened.fleet.wait_workers()
    yield opened
    assert opened.unexplained() == []
    assert opened.violations() == []


def clients(arena: FleetHarness) -> list[dict[str, str]]:
    """Return the Redis client list."""
    rows = arena.redis.client().client_list()
    return [{str(key): str(value) for key, value in row.items()} for row in rows]


def leader(arena: FleetHarness) -> str | None:
    """Return the name of the process that holds the leader lease."""
    holder = arena.redis.client().get(LEADER)
    if holder is None:
        return None
    pid = int(holder.decode().split(".")[-2])
    return next((name for name, each in arena.fleet.pids.items() if each == pid), "a dead one")


def test_run_starts_when_stopped_worker_takes_wake_token(arena: FleetHarness) -> None:
    """The stopped worker consumes the wake token, so the other must find the run itself."""
    for stopped, other in (("worker-1", "worker-2"), ("worker-2", "worker-1")):
        session = arena.session("ledger")
        _block_again(arena, stopped)
        with processes.stopped(arena.fleet.pids[stopped]):
            _block_again(arena, other)
            run = arena.submit(session, "0.1")
            [row] = arena.wait_done(run, within=15)
        [attempt] = arena.attempts(run)
        assert attempt["worker_id"].startswith(other)
        assert row["status"] == "completed", arena.story(run)


def _block_again(arena: FleetHarness, worker: str) -> None:
    """Wake the worker's listener so that it blocks last in line."""
    worker_id = next(each["id"] for each in arena.fleet.client.workers() if each["name"] == worker)
    blocked = _blocked(arena, worker)
    arena.redis.client().rpush(f"oah:{{g}}:control:{worker_id}", "look")
    eventually(lambda: _blocked(arena, worker) not in (None, blocked), within=10, description=f"{worker} blocks again")


def _blocked(arena: FleetHarness, worker: str) -> str | None:
    """Identify the worker's current blocking call."""
    rows = [row for row in clients(arena) if row["name"] == worker and "b" in row["flags"]]
    return rows[0]["id"] + "/" + rows[0]["tot-cmds"] if len(rows) == 1 else None


def test_when_the_leader_dies_another_leads(arena: FleetHarness) -> None:
    dead = eventually(lambda: leader(arena), within=15, description="a leader is elected")
    arena.fleet.kill(dead)
    due = arena.submit(arena.session("ledger"), "0.1", delay=0.5)
    assert arena.redis.client().pttl(LEADER) <= LEADER_LEASE * 1000
    eventually(lambda: leader(arena) not in (None, dead, "a dead one"), within=20, description="another leads")
    assert arena.wait_done(due, within=20)[0]["status"] == "completed"


def test_concurrent_leaders_recover_each_run_once(arena: FleetHarness) -> None:
    """Repeatedly deleting the leader lease makes both act. Compare-and-set prevents duplicates."""
    seen: set[str | None] = set()

    def take_away() -> bool:
        """Delete the leader lease on each poll."""
        seen.add(leader(arena))
        arena.redis.client().delete(LEADER)
        return seen >= {"controller", "controller-2"}

    eventually(take_away, within=30, every=0.2, description="both are up, and lead by turns")
    seen.clear()
    arena.only("worker-1")
    runs = [arena.submit(arena.session("shell"), first_long(30, "grandchild")) for _ in range(2)]
    for run in runs:
        arena.wait_lives(run)
    arena.only("worker-2")
    arena.fleet.kill("worker-1")

    def both_recover() -> bool:
        """Which controller takes the lease is a matter of chance, so keep going until both have had it."""
        return take_away() and all(arena.run(run)["recovery_attempts"] for run in runs)

    eventually(both_recover, within=40, every=0.2, description="both controllers have led, and both runs are recovered")
    rows = arena.wait_done(*runs, within=30)
    assert [(row["status"], row["attempt"], row["recovery_attempts"]) for row in rows] == [("completed", 2, 1)] * 2
    assert [len(arena.events(run, "run.recovered")) for run in runs] == [1, 1], arena.story(*runs)
    eventually(lambda: leader(arena), within=15, description="one leads again")


def test_resumed_stale_leader_recovers_no_live_runs(arena: FleetHarness) -> None:
    """The leader is stopped until its lease expires and another takes over."""
    first = eventually(lambda: leader(arena), within=15, description="a leader is elected")
    run = arena.submit(arena.session("shell"), first_long(9))
    arena.wait_lives(run)
    with processes.stopped(arena.fleet.pids[first]):
        eventually(lambda: leader(arena) not in (None, first), within=20, description="another leads")
    [row] = arena.wait_done(run, within=40)
    assert (row["status"], row["attempt"]) == ("completed", 1), arena.story(run)
    assert first in arena.fleet.pids
