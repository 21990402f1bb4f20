"""Test that a run that kills its worker or PTY host is quarantined while 15 harmless runs are not.

Runs lost twice become suspects. A worker holds one suspect at a time, which isolates them from then on.
"""

from collections.abc import Iterator
from itertools import pairwise
from typing import Any

import pytest

from tests.support.harnesses.arena import FleetHarness, first_long, ledger_line, open_fleet_harness
from tests.support.servers.servers_sql import PostgresServer
from tests.support.waiting import eventually

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

WORKERS, SLOTS, INNOCENTS, MAX_ATTEMPTS = 3, 6, 15, 3
# The agent is a child of the PTY host, which is a child of the worker.
KILLS = {
    "worker": "sleep 0.7; kill -9 $(cut -d' ' -f4 /proc/$PPID/stat); sleep 30",
    "host": "sleep 0.7; kill -9 $PPID; sleep 30",
}


@pytest.fixture(scope="module")
def arena(postgres_server: PostgresServer) -> Iterator[FleetHarness]:
    env = {"OAH_WORKER__HEARTBEAT_SECONDS": "1", "OAH_STALE_RUN_RECOVERY_MAX_ATTEMPTS": str(MAX_ATTEMPTS)}
    env["OAH_WORKER__ISOLATION"] = "off"  # isolated agents cannot signal their worker
    with open_fleet_harness(postgres_server, workers=WORKERS, slots=SLOTS, lease_seconds=30, env=env) as opened:
        yield opened


def _supervised(arena: FleetHarness, *runs: str, within: float) -> tuple[dict[str, dict[str, Any]], int]:
    """Restart dead workers until all runs finish. Return the rows and the death count."""
    died = 0

    def done() -> bool:
        nonlocal died
        unfinished = arena.sql(
            "SELECT 1 FROM runs WHERE id = ANY(%s) AND status IN ('queued', 'running', 'waiting_tool')", list(runs)
        )
        for number in range(WORKERS):
            name = f"worker-{number + 1}"
            if name not in arena.fleet.pids:
                died += 1
                arena.fleet.restart(name)
        return not unfinished

    try:
        eventually(done, within=within, every=0.1, description="all are terminal")
    except AssertionError as error:
        error.add_note(arena.story(*runs))
        raise
    return {row["id"]: row for row in arena.sql("SELECT * FROM runs WHERE id = ANY(%s)", list(runs))}, died


@pytest.mark.parametrize("victim", KILLS)
def test_only_worker_killing_run_is_quarantined(arena: FleetHarness, victim: str) -> None:
    arena.only(*(f"worker-{number + 1}" for number in range(WORKERS)))
    sessions = [arena.session() for _ in range(INNOCENTS)]
    home = arena.session()
    innocents = arena.submit_all([(session, first_long(4, then=0.3)) for session in sessions])
    killer = arena.submit(home, KILLS[victim])
    behind = arena.submit(home, ledger_line(0.1))
    rows, died = _supervised(arena, killer, behind, *innocents, within=90)

    ended = rows[killer]
    assert (ended["status"], ended["recovery_state"]) == ("failed", "quarantined"), arena.story(killer)
    assert ended["recovery"]["reason"] == "max_attempts_exhausted"
    hit = [attempt["worker_id"] for attempt in arena.attempts(killer)]
    assert len(hit) == MAX_ATTEMPTS + 1
    assert died == (MAX_ATTEMPTS + 1 if victim == "worker" else 0), arena.story(killer)
    assert rows[behind]["status"] == "completed"

    for run in innocents:
        row = rows[run]
        assert row["status"] == "completed", arena.story(run)
        assert row["recovery_attempts"] <= 2, f"lost with the killer at most twice\n{arena.story(run)}"
        lost = [each["worker_id"] for each in arena.attempts(run) if each["outcome"] == "worker_lost"]
        assert set(lost) <= set(hit)
    assert any(rows[run]["recovery_attempts"] for run in innocents), "the run must have shared a worker with other runs"
    _check_suspects(arena, killer, *innocents)
    arena.check(*sessions)


def _check_suspects(arena: FleetHarness, *runs: str) -> None:
    """Assert that attempts after a second loss never overlap on one worker."""
    rows = arena.sql(
        "SELECT worker_id, run_id, started_at, ended_at FROM run_attempts a WHERE run_id = ANY(%s) AND 2 <= ("
        "SELECT count(*) FROM run_attempts WHERE run_id = a.run_id AND attempt < a.attempt AND outcome = 'worker_lost')"
        " ORDER BY worker_id, started_at",
        list(runs),
    )
    assert rows
    for before, after in pairwise(rows):
        if before["worker_id"] == after["worker_id"]:
            assert before["ended_at"] <= after["started_at"], (before, after)
