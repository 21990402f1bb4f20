"""Test that Redis keys, history and dead letters do not grow with completed work.

The remaining keys are bounded by configuration: `epoch`, `seq`, `rings` (per lane and class), `ws:…` (per workspace),
`lanes` and `wake:…` (per lane), `offers:…` and `offered:…` (per pool), `workers`, `worker:…`, `claim:…` and
`control:…` (per live worker), `leader` and `rq:…`.
"""

import re
import signal
from collections.abc import Iterator

import pytest

from tests.support.harnesses.arena import FleetHarness, open_fleet_harness
from tests.support.servers.servers_sql import PostgresServer
from tests.support.waiting import eventually, until_exists

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

SESSIONS, RUNS = 45, 225
RETENTION_DAYS = 3 / 86_400
"""Shortened retention for events and recordings, in days."""
INCARNATION = re.compile(r"(worker-\d)\.[0-9a-z]+")
HINTS = re.compile(r":(wake|control|lanes|leader|claim|offers|offered)\b|^rq:")
"""Transient keys, bounded as described in the module docstring."""
BOUNDED = re.compile(
    r"^(oah:\{0\}:(epoch|seq|rings|ws:[\w-]+|lanes|wake:.+|offer(s|ed):default|claim:worker-\d)"
    r"|oah:\{g\}:(workers|worker:worker-\d|control:worker-\d|leader|served|deployment)|rq:.+)$"
)


@pytest.fixture(scope="module")
def arena(postgres_server: PostgresServer) -> Iterator[FleetHarness]:
    env = {"OAH_WORKER__HEARTBEAT_SECONDS": "1", "OAH_CONTROLLER__AUDIT_SECONDS": "1"}
    env |= {"OAH_RETENTION__EVERY_SECONDS": "1", "OAH_RETENTION__BATCH_ROWS": "50"}
    env |= {
        "OAH_RETENTION__EVENTS_DAYS": f"{RETENTION_DAYS:f}",
        "OAH_RETENTION__RECORDINGS_DAYS": f"{RETENTION_DAYS:f}",
    }
    env |= {"OAH_LIMITS__DEAD_LETTERS": "2"}
    with open_fleet_harness(postgres_server, workers=2, slots=8, env=env) as opened:
        yield opened


def keys(arena: FleetHarness) -> set[str]:
    """Return all keys, with worker IDs reduced to worker names."""
    found = {key.decode() for key in arena.redis.client().keys("*")}
    assert len({name for name in found if ":worker:" in name}) <= 2 * len(arena.fleet.pids)
    return {INCARNATION.sub(r"\1", name) for name in found}


def lasting(arena: FleetHarness) -> set[str]:
    return {key for key in keys(arena) if not HINTS.search(key)}


def back_at(arena: FleetHarness, before: set[str]) -> bool:
    assert lasting(arena) == before
    return True


def work(arena: FleetHarness, sessions: int, runs: int) -> None:
    """Execute a mix of normal, delayed, cancelled and failing runs, then close their sessions."""
    agents = ("noop", "exec", "shell")
    names = [arena.session(agents[n % len(agents)]) for n in range(sessions)]
    ids = arena.submit_all([(names[n % sessions], "true" if n % 7 else "false") for n in range(runs)])
    ids += [arena.submit(name, "true", delay=1) for name in names[:5]]
    for run in ids[::25]:
        arena.fleet.client.cancel(run)
    arena.wait_done(*ids, within=90)
    for name in names:
        arena.fleet.client.close_session(name)


def test_redis_returns_to_its_baseline(arena: FleetHarness) -> None:
    work(arena, 3, 6)
    eventually(lambda: not arena.owners(), within=30, every=0.2, description="no agent is kept")
    eventually(lambda: all(map(BOUNDED.match, keys(arena))), within=30, every=0.2, description="no session key is left")
    before = lasting(arena)
    work(arena, SESSIONS, RUNS)
    eventually(lambda: not arena.owners(), within=30, every=0.2, description="no agent is kept")
    eventually(lambda: back_at(arena, before), within=30, every=0.2)
    strange = {key for key in keys(arena) if not BOUNDED.match(key)}
    assert not strange

    old = {row["id"] for row in arena.fleet.client.workers()}
    arena.fleet.kill("worker-1")
    arena.fleet.signal("worker-2", signal.SIGTERM)
    arena.fleet.wait_exit("worker-2", within=30)
    for name in ("worker-1", "worker-2"):
        arena.fleet.restart(name)
    arena.fleet.wait_workers()
    work(arena, 3, 6)

    def forgotten() -> bool:
        left = {key.decode() for key in arena.redis.client().keys("*") if any(name in key.decode() for name in old)}
        assert not left
        return True

    eventually(forgotten, within=30, every=0.2)
    eventually(lambda: back_at(arena, before), within=30, every=0.2)


def test_expired_history_is_pruned_under_load(arena: FleetHarness) -> None:
    """Data of active runs is never pruned."""
    client = arena.fleet.client
    session = arena.session("shell")
    arena.wait_done(arena.submit(session, "echo old"), within=30)
    gate = arena.ledger.with_name("gate")
    long = arena.submit(session, f"{until_exists(gate)}; echo new")
    arena.wait(lambda: arena.run(long)["status"] == "running", long, within=30, description="it runs")

    def only_its_own() -> bool:
        left = {(row["run_id"], row["type"]) for row in arena.sql("SELECT run_id, type FROM run_events")}
        assert {run for run, _ in left} == {long}
        assert left >= {(long, "run.queued"), (long, "run.started")}
        assert not arena.sql("SELECT 1 FROM run_attempts WHERE recording_blob IS NOT NULL")
        stored = [path for path in (arena.fleet.data_dir / "blobs").rglob("*") if path.is_file()]
        assert not [path for path in stored if long not in str(path) and path.parent.name != "deployments"]
        return True

    eventually(only_its_own, within=30, every=0.2)
    [oldest] = arena.sql("SELECT min(number) AS number FROM run_events WHERE session_id = %s", session)
    first = next(iter(client.stream(session, after=1, timeout=20)))
    assert (first.type, first.number) == ("reset", oldest["number"] - 1)
    gate.touch()
    arena.wait_done(long, within=30)
    assert "new" in client.result(long)["output"]


def test_leader_evicts_and_reports_excess_dead_letters(arena: FleetHarness) -> None:
    """Direct inserts simulate a crash between writing a dead letter and evicting older ones."""
    session = arena.session("noop")
    for number in range(4):
        arena.sql(
            "INSERT INTO dead_letters (id, workspace_id, kind, subject, session_id, code, reason, first_at, last_at)"
            " VALUES (%s, 'default', 'message', %s, %s, 'lost', 'r', now(), clock_timestamp()) RETURNING id",
            *(f"dl_{number}", f"m{number}", session),
        )

    def bounded() -> bool:
        assert [each["id"] for each in arena.fleet.client.dead_letters()] == ["dl_3", "dl_2"]
        return True

    eventually(bounded, within=30, every=0.2)
    rows = arena.sql("SELECT subject FROM audit WHERE action = 'dead_letter.evicted' ORDER BY id")
    assert [row["subject"] for row in rows] == ["dl_0", "dl_1"]
    assert arena.fleet.client.session(session)["event_seq"] == 2
