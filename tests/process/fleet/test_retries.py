"""Test retry ordering, timeouts and failures during backoff with real workers."""

from collections.abc import Iterator

import pytest

from tests.support.harnesses.arena import FleetHarness, ledger_line, open_fleet_harness
from tests.support.servers.servers_sql import PostgresServer

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

LEASE = 9
SHORT = ledger_line(0.1)
FAILS_ONCE = f'if [ "$OAH_ATTEMPT" = 1 ]; then {SHORT}; (exit 3); else {SHORT}; fi'
BACKOFF = 8
"""Long enough for a test's fault, and for the two runs that overtake the failed one."""
RETRIES = {"max_retries": 3, "retry": {"initial_seconds": BACKOFF, "jitter": 0}}


@pytest.fixture(scope="module")
def arena(postgres_server: PostgresServer) -> Iterator[FleetHarness]:
    options = {"OAH_WORKER__HEARTBEAT_SECONDS": "1", "OAH_WORKER__DRAIN_GRACE_SECONDS": "1"}
    with open_fleet_harness(postgres_server, workers=2, slots=12, lease_seconds=LEASE, env=options) as opened:
        yield opened


def abc(arena: FleetHarness, agent: str, order: str) -> tuple[str, list[str]]:
    """Create a session with runs A, B and C, where A fails once."""
    session = arena.session(agent)
    first = arena.submit(session, FAILS_ONCE, order=order, **RETRIES)
    return session, [first, *(arena.submit(session, SHORT) for _ in range(2))]


def starts(arena: FleetHarness, session: str) -> list[tuple[str, int]]:
    """Return the session's attempts in start order."""
    rows = arena.sql(
        "SELECT a.run_id, a.attempt FROM run_attempts a JOIN runs r ON r.id = a.run_id WHERE r.session_id = %s"
        " ORDER BY a.started_at",
        session,
    )
    return [(row["run_id"], row["attempt"]) for row in rows]


def waits(arena: FleetHarness, run: str) -> None:
    """Wait for the first attempt to fail."""
    arena.wait(lambda: arena.events(run, "run.retrying"), run, within=30, description="the first attempt has failed")


def check_order(arena: FleetHarness, session: str, runs: list[str], order: str) -> None:
    a, b, c = runs
    expected = [(a, 1), (a, 2), (b, 1), (c, 1)] if order == "strict" else [(a, 1), (b, 1), (c, 1), (a, 2)]
    assert starts(arena, session) == expected, arena.story(*runs)
    row = arena.run(a)
    assert (row["status"], row["failed_attempts"], row["recovery_attempts"]) == ("completed", 1, 0)
    assert [each["reason"] for each in arena.attempts(a)] == ["first", "retried"]
    first, second = arena.attempts(a)
    assert (second["started_at"] - first["ended_at"]).total_seconds() >= BACKOFF - 0.1, "the pause was kept"


def test_retries_keep_order_and_timeouts_cause_no_duplicates(arena: FleetHarness) -> None:
    """The run timeout equals the lease period, so both expire together."""
    late = []
    for _ in range(12):
        options = {"timeout": LEASE, "max_retries": 1, "retry": {"initial_seconds": 0.2, "on": ["run_timeout"]}}
        late.append(arena.submit(arena.session("exec"), ledger_line(60), **options))
    cases = [(*abc(arena, agent, order), order) for agent in ("shell", "exec") for order in ("strict", "skip_failed")]
    arena.wait_done(*[run for _, runs, _ in cases for run in runs], within=60)
    for session, runs, order in cases:
        check_order(arena, session, runs, order)
    warm = [arena.attempts(runs[0])[1]["agent"] for _, runs, order in cases if order == "strict"]
    assert warm == ["warm", "fresh"]
    for row in arena.wait_done(*late, within=60):
        assert (row["status"], row["error_code"]) == ("timed_out", "run_timeout")
        assert (row["attempt"], row["failed_attempts"], row["recovery_attempts"]) == (2, 2, 0), arena.story(row["id"])
        assert [a["outcome"] for a in arena.attempts(row["id"])] == ["timed_out"] * 2
    arena.check()


def test_backoff_survives_redis_flush(arena: FleetHarness) -> None:
    cases = [(*abc(arena, agent, order), order) for agent in ("shell", "exec") for order in ("strict", "skip_failed")]
    for _, runs, _ in cases:
        waits(arena, runs[0])
    arena.redis.client().flushall()
    arena.wait_done(*[run for _, runs, _ in cases for run in runs], within=60)
    for session, runs, order in cases:
        check_order(arena, session, runs, order)
    arena.check()


def test_backoff_survives_worker_kill(arena: FleetHarness) -> None:
    """One session loses its warm agent. The others have no owner."""
    arena.only("worker-1")
    cases = [(*abc(arena, agent, order), order) for agent, order in (("shell", "strict"), ("exec", "strict"))]
    for _, runs, _ in cases:
        waits(arena, runs[0])
    arena.wait(
        lambda: [o for o in arena.owners() if o["parked"] and o["session_id"] == cases[0][0]],
        cases[0][1][0],
        within=15,
        description="its agent is parked",
    )
    arena.fleet.kill("worker-1")
    arena.only("worker-2")
    arena.wait_done(*[run for _, runs, _ in cases for run in runs], within=60)
    for session, runs, order in cases:
        check_order(arena, session, runs, order)
        assert arena.attempts(runs[0])[1]["agent"] == "fresh"
    arena.check()
