"""Test the order of starts with real processes on PostgreSQL and Valkey. Each worker has one slot and its own disk."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support import eventually
from tests.support.harnesses.arena import FleetHarness, open_fleet_harness
from tests.support.servers.servers_sql import PostgresServer

WORKERS = FIRST, SECOND = "worker-1", "worker-2"
STARTS = 120


@pytest.fixture(scope="module")
def arena(postgres_server: PostgresServer) -> Iterator[FleetHarness]:
    def own(directory: Path, *_: Any) -> dict[str, dict[str, str]]:
        return {SECOND: {"OAH_DATA_DIR": f"{directory}/d2"}}

    env = {"OAH_WORKER__HEARTBEAT_SECONDS": "0.5", "OAH_WORKER__PARKED": "8", "OAH_WORKER__PRESSURE__LOAD": "0"}
    with open_fleet_harness(postgres_server, slots=1, lease_seconds=30, env=env, own=own) as opened:
        yield opened


def create_workspaces(arena: FleetHarness, name: str) -> tuple[str, str]:
    """Return the IDs of a new workspace of weight 3 and one of weight 1."""
    create = arena.fleet.client.create_workspace
    return create(f"{name}-large", weight=3)["id"], create(f"{name}-small")["id"]


def open_sessions(arena: FleetHarness, agent: str, workspace: str, count: int) -> list[str]:
    return [arena.session(agent, workspace=workspace) for _ in range(count)]


def submit(arena: FleetHarness, sessions: list[str]) -> list[str]:
    return arena.submit_all([(session, "touch file") for session in sessions])


def resume_when_queued(arena: FleetHarness, runs: list[str]) -> None:
    """End the pause once Redis has every run, because the API enqueues a run after its reply."""
    sessions = {row["session_id"] for row in arena.sql("SELECT session_id FROM runs WHERE id = ANY(%s)", runs)}

    def is_queued(session: str) -> bool:
        place = arena.place(session)
        return place.get("state") == "ready" or "heard" in place

    eventually(lambda: all(map(is_queued, sessions)), description="Redis has every run")
    arena.fleet.client.resume("all")


def check_starts(arena: FleetHarness, runs: list[str], *, large: str, urgent: str) -> None:
    """Check the ratio of the first starts, and that `urgent` is the first run of its workspace on its worker."""
    resume_when_queued(arena, [*runs, urgent])
    arena.wait_done(*runs, urgent)
    starts = arena.sql(
        "SELECT r.id, r.workspace_id, a.worker_id FROM runs r JOIN run_attempts a ON a.run_id = r.id"
        " WHERE r.id = ANY(%s) ORDER BY a.started_at",
        [*runs, urgent],
    )
    share = sum(row["workspace_id"] == large for row in starts[:STARTS])
    assert share / (STARTS - share) == pytest.approx(3, rel=0.1)
    first_runs = {(row["workspace_id"], row["worker_id"]): row["id"] for row in reversed(starts)}
    assert urgent in first_runs.values()


def test_weights_and_priority_count_between_agents(arena: FleetHarness) -> None:
    large, small = create_workspaces(arena, "agents")
    arena.only(*WORKERS)
    arena.fleet.client.pause("all")
    runs = submit(arena, open_sessions(arena, "exec", large, 100) + open_sessions(arena, "noop", small, 40))
    urgent = arena.submit(arena.session("noop", workspace=large), "x", priority=100)
    check_starts(arena, runs, large=large, urgent=urgent)


def test_weights_and_priority_count_on_two_hosts(arena: FleetHarness) -> None:
    large, small = create_workspaces(arena, "hosts")
    bound = []
    for name in WORKERS:
        arena.only(name)
        bound += open_sessions(arena, "exec", large, 7)
        arena.wait_done(*submit(arena, bound[-7:]))
    on_first_host = bound.pop(0)
    urgent = arena.submit(on_first_host, "true", priority=100)
    eventually(lambda: "@" in arena.place(on_first_host).get("lane", ""), description="it waits for its host")
    arena.fleet.client.pause("all")
    arena.only(*WORKERS)
    runs = submit(arena, bound * 16 + open_sessions(arena, "exec", small, 40))
    check_starts(arena, runs, large=large, urgent=urgent)


def test_weights_and_priority_count_beside_warm_sessions(arena: FleetHarness) -> None:
    large, small = create_workspaces(arena, "warm")
    arena.only(FIRST)
    warm = open_sessions(arena, "noop", small, 5)
    arena.wait_done(*submit(arena, warm))
    arena.fleet.client.pause("all")
    runs = submit(arena, warm * 20 + open_sessions(arena, "noop", large, 100))
    urgent = arena.submit(arena.session("noop", workspace=small), "x", priority=100)
    check_starts(arena, runs, large=large, urgent=urgent)


def test_shell_keeps_its_state_while_other_work_has_the_slot(arena: FleetHarness, short_tmp: Path) -> None:
    arena.only(FIRST)
    arena.fleet.client.pause("all")
    shell, stateless, other = arena.session("shell"), arena.session("noop"), arena.session("exec")
    gate = short_tmp / "gate"
    runs = [
        arena.submit(shell, "mkdir x && cd x", priority=3),
        arena.submit(stateless, "x", priority=2),
        arena.submit(other, f"until [ -e {gate} ]; do sleep 0.05; done", priority=1),
        arena.submit(stateless, "x"),
        arena.submit(shell, 'basename "$PWD"'),
    ]
    resume_when_queued(arena, runs)
    eventually(lambda: arena.run(runs[2])["status"] == "running", description="other work has the slot")
    eventually(lambda: arena.place(stateless).get("state") == "ready", description="the worker gives up a warm agent")
    client = arena.fleet.client
    eventually(lambda: "has the session's agent" in client.run(runs[-1])["wait_reason"]["message"])
    gate.touch()
    ended = arena.wait_done(*runs)
    assert ended[-1]["started_at"] > ended[2]["started_at"]
    assert ended[-1]["result"].strip() == "x"
