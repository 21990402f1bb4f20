"""Test a rolling restart under load with real, supervised workers."""

import time
from collections.abc import Iterator

import pytest

from tests.support.harnesses.arena import FleetHarness, ledger_line, open_fleet_harness, writers
from tests.support.servers.servers_sql import PostgresServer
from tests.support.waiting import eventually

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

WORKERS, SESSIONS = 6, 8


@pytest.fixture
def arena(postgres_server: PostgresServer) -> Iterator[FleetHarness]:
    env = {"OAH_WORKER__HEARTBEAT_SECONDS": "1", "OAH_CONTROLLER__TICK_SECONDS": "0.2"}
    env |= {"OAH_WORKER__CHECK_PROFILES": "off"}  # Profile checks dominate startup time.
    with open_fleet_harness(postgres_server, workers=WORKERS, slots=2, env=env) as opened:
        yield opened


def test_rollout_interrupts_each_long_run_once(postgres_server: PostgresServer) -> None:
    """The workers that restart later have idle slots, and would claim the released runs at once."""
    env = {"OAH_CONTROLLER__TICK_SECONDS": "0.2", "OAH_WORKER__CHECK_PROFILES": "off"}
    with open_fleet_harness(postgres_server, workers=3, slots=8, env=env) as arena:
        client, runs = arena.fleet.client, []

        def are_running() -> bool:
            return all(arena.run(run)["status"] == "running" for run in runs)

        for name in ("worker-1", "worker-2"):
            arena.only(name)
            runs += arena.submit_all([(arena.session("exec"), "sleep 600") for _ in range(2)])
            arena.wait(are_running, *runs, within=30, description="the runs start")
        arena.only("worker-1", "worker-2", "worker-3")
        with arena.fleet.supervised():
            rollout = client.restart_pool("default", deadline_seconds=1, settle_seconds=0.2)
            assert client.wait_rollout(rollout["id"], timeout=120)["state"] == "completed"
            arena.wait(are_running, *runs, within=30, description="the runs continue")
        assert [arena.run(run)["attempt"] for run in runs] == [2] * 4, arena.story(*runs)
        client.cancel_many(runs)
        arena.wait_done(*runs, within=30)


def test_rollout_under_load_preserves_runs_and_order(arena: FleetHarness) -> None:
    client = arena.fleet.client
    sessions = [arena.session("ledger" if number % 2 else "shell") for number in range(SESSIONS)]
    before = dict(arena.fleet.pids)
    runs: list[str] = []

    def load() -> None:
        """Submit one run per session. Shells stay warm, while ledger agents exit after each run."""
        items = [(s, "1" if number % 2 else ledger_line(1)) for number, s in enumerate(sessions)]
        runs.extend(arena.submit_all(items))

    client.cordon("worker-6", for_seconds=3600)
    began = time.monotonic()
    with arena.fleet.supervised() as codes:
        load()
        rollout = client.restart_pool("default", batch=3, deadline_seconds=10, settle_seconds=0.2)
        while client.rollout(rollout["id"])["state"] == "running":
            left = arena.sql("SELECT count(*) AS n FROM pg_sleep(0.3), runs WHERE status = 'queued'")[0]["n"]
            if left < SESSIONS:
                load()
            assert time.monotonic() - began < 90, (client.rollout(rollout["id"]), codes, arena.fleet.report())
        ended = client.rollout(rollout["id"])
        rows = arena.wait_done(*runs, within=60)
    print(f"{len(runs)} runs, {WORKERS} workers restarted in {time.monotonic() - began:.1f} s")
    assert (ended["state"], ended["done"]) == ("completed", WORKERS), ended
    assert codes == [0] * WORKERS
    after = arena.fleet.pids
    assert all(after[name] != pid for name, pid in before.items() if name.startswith("worker-"))
    assert all(member["successor"] for member in ended["members"])
    counted = [
        row["id"]
        for row in rows
        if (row["status"], row["recovery_attempts"], row["failed_attempts"]) != ("completed", 0, 0)
    ]
    assert not counted, arena.story(*counted[:5])
    reasons = {row["reason"] for row in arena.sql("SELECT DISTINCT reason FROM run_attempts")}
    assert reasons <= {"first", "released"}
    kept = client.worker("worker-6")
    assert kept["cordoned"] and kept["cordon"]["until"]
    assert not arena.sql("SELECT 1 FROM run_attempts WHERE worker_id = %s", kept["id"])
    client.uncordon("worker-6")
    eventually(lambda: not client.worker("worker-6")["cordoned"], within=30, description="it takes runs again")
    gone = {row["worker_id"] for row in arena.owners()} - {worker["id"] for worker in client.workers()}
    assert not gone and not writers(arena.ledger)
    arena.check()
