"""Test worker crashes and lost replies at each stage of a run.

Worker 1 reaches both stores through proxies that can drop a chosen reply. Worker 2 takes over.
"""

import os
import signal
import sqlite3
from collections.abc import Iterator
from pathlib import Path

import pytest
from psycopg.conninfo import conninfo_to_dict

from oah.testing import processes
from tests.support.harnesses.arena import LEASE_SECONDS, FleetHarness, Own, first_long, ledger_line, open_fleet_harness
from tests.support.servers.proxy import Commits, Loss, Proxy, RedisReplies, Replies
from tests.support.servers.servers_redis import RealServer
from tests.support.servers.servers_sql import PostgresServer
from tests.support.waiting import eventually, until_exists

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

VICTIM, OTHER = "worker-1", "worker-2"


class Once:
    """Select the first reply containing a given word to be dropped."""

    def __init__(self, kind: type[RedisReplies] | type[Commits]) -> None:
        self._kind = kind
        self.word: bytes | None = None

    def __call__(self) -> Replies:
        return _Choosing(self, self._kind())

    def chosen(self, piece: bytes) -> bool:
        if self.word is None or self.word not in piece:
            return False
        self.word = None
        return True


class _Choosing:
    def __init__(self, once: Once, inner: Replies) -> None:
        self._once, self._inner = once, inner

    def feed(self, data: bytes) -> Iterator[tuple[bytes, bool]]:
        for piece, counts in self._inner.feed(data):
            yield piece, counts and self._once.chosen(piece)


class Wire:
    """The victim's proxied connection to one store."""

    def __init__(self, listen: Path, target: Path, kind: type[RedisReplies] | type[Commits]) -> None:
        self.once = Once(kind)
        self.proxy = Proxy(listen, target, replies=self.once).start()

    def lose(self, word: str, how: Loss = Loss.CUT) -> None:
        """Drop the next reply that contains `word`."""
        self.proxy.lose(every=1, how=(how,))
        self.once.word = word.encode()

    @property
    def lost(self) -> bool:
        """Whether the reply was dropped."""
        return self.once.word is None


class Wires:
    redis: Wire
    sql: Wire

    def __call__(self, directory: Path, url: str, redis: RealServer) -> Own:
        """Start the proxies and return the victim's settings."""
        (directory / "p").mkdir()
        self.redis = Wire(directory / "p/r", redis.socket, RedisReplies)
        parts = conninfo_to_dict(url)
        name = f".s.PGSQL.{parts.get('port') or 5432}"
        self.sql = Wire(directory / "p" / name, Path(str(parts["host"])) / name, Commits)
        database = url.replace(str(parts["host"]), str(directory / "p"))
        return {VICTIM: {"OAH_REDIS_URL": self.redis.proxy.url, "OAH_DATABASE_URL": database}}


wires = Wires()


@pytest.fixture(scope="module")
def opened(postgres_server: PostgresServer) -> Iterator[FleetHarness]:
    env = {"OAH_WORKER__HEARTBEAT_SECONDS": "1", "OAH_WORKER__DRAIN_GRACE_SECONDS": "1"}
    try:
        with open_fleet_harness(postgres_server, workers=2, slots=4, env=env, own=wires) as arena:
            yield arena
    finally:
        for wire in (wires.redis, wires.sql):
            wire.proxy.close()


@pytest.fixture
def arena(opened: FleetHarness) -> Iterator[FleetHarness]:
    """Run both workers with only the victim claiming, then check invariants."""
    for name in (VICTIM, OTHER):
        if name not in opened.fleet.pids:
            opened.fleet.restart(name)
    opened.fleet.wait_workers()
    opened.only(VICTIM)
    yield opened
    assert opened.unexplained() == []
    assert opened.violations() == []


def test_claim_is_retried_after_lost_reply(arena: FleetHarness) -> None:
    session = arena.session("ledger")
    wires.redis.lose(session)
    run = arena.submit(session, "0.1")
    [row] = arena.wait_done(run, within=20)
    assert wires.redis.lost
    assert (row["status"], row["attempt"], row["recovery_attempts"]) == ("completed", 1, 0), arena.story(run)
    assert (row["started_at"] - row["queued_at"]).total_seconds() < LEASE_SECONDS * 2 / 3, arena.story(run)


def test_crash_before_start_preserves_queue_position(arena: FleetHarness) -> None:
    session, later = arena.session("ledger"), arena.session("ledger")
    wires.redis.lose(session, Loss.MUTE)
    run = arena.submit(session, "0.1")
    eventually(lambda: wires.redis.lost, within=10, description="claimed, and the victim does not know")
    arena.fleet.kill(VICTIM)
    behind = arena.submit(later, "0.1")
    assert arena.place(session)["state"] == "leased"
    arena.wait(lambda: arena.place(session)["state"] == "ready", run, within=30, description="the lease ends")
    scores = [float(arena.place(each)["score"]) for each in (session, later)]
    assert scores == sorted(scores)
    arena.only(OTHER)
    for row in arena.wait_done(run, behind, within=20):
        assert (row["status"], row["attempt"], row["recovery_attempts"]) == ("completed", 1, 0), arena.story(run)


def test_a_start_in_doubt_is_looked_up(arena: FleetHarness) -> None:
    session = arena.session("ledger")
    wires.sql.lose("COMMIT")
    run = arena.submit(session, "0.1")
    [row] = arena.wait_done(run, within=20)
    assert wires.sql.lost
    assert (row["status"], row["attempt"], row["recovery_attempts"]) == ("completed", 1, 0), arena.story(run)


def hold_run(arena: FleetHarness, session: str, gate: Path) -> str:
    """Start a run that ends once `gate` exists."""
    run = arena.submit(session, f"{ledger_line(0.1)}; {until_exists(gate)}")
    arena.wait_lives(run)
    return run


def test_an_outcome_in_doubt_is_looked_up(arena: FleetHarness, short_tmp: Path) -> None:
    run = hold_run(arena, arena.session("exec"), gate := short_tmp / "gate")
    wires.sql.lose("COMMIT")
    gate.touch()
    [row] = arena.wait_done(run, within=20)
    assert wires.sql.lost
    assert (row["status"], row["attempt"], row["result"] != "") == ("completed", 1, True), arena.story(run)


def test_lost_free_is_retried(arena: FleetHarness, short_tmp: Path) -> None:
    session, gate = arena.session("exec"), short_tmp / "gate"
    run, behind = hold_run(arena, session, gate), arena.submit(session, ledger_line(0.1))
    wires.redis.proxy.cut()
    gate.touch()
    arena.wait_done(run, within=20)
    assert arena.place(session)["state"] == "leased"
    wires.redis.proxy.heal()
    [row] = arena.wait_done(behind, within=20)
    assert (row["status"], row["attempt"]) == ("completed", 1), arena.story(behind)


def test_crash_before_spawn_is_recovered(arena: FleetHarness) -> None:
    host = arena.fleet.host_pid(VICTIM)
    session = arena.session("ledger")
    with processes.stopped(host):
        run = arena.submit(session, "0.1")
        arena.wait(lambda: arena.run(run)["status"] == "running", run, within=10, description="started in SQL")
        arena.fleet.kill(VICTIM)
        os.kill(host, signal.SIGKILL)
    assert arena.lines(run) == []
    with processes.stopped(arena.fleet.pids["controller"]):  # Keep it from recovering first.
        arena.fleet.restart(VICTIM)
        arena.wait(
            lambda: bool(arena.events(run, "run.recovered")), run, within=30, description="its own worker recovers it"
        )
    arena.wait_done(run, within=30)
    assert [each["outcome"] for each in arena.attempts(run)] == ["worker_lost", "completed"]
    assert [each["data"]["reason"] for each in arena.events(run, "run.recovered")] == ["worker_restarted"]
    assert {line.attempt for line in arena.lines(run)} == {2}


def test_restarted_worker_settles_spooled_outcome(arena: FleetHarness, short_tmp: Path) -> None:
    """Spooled outcomes are settled before recovery and claims, so work is not repeated."""
    session, other, gate = arena.session("exec"), arena.session("ledger"), short_tmp / "gate"
    run, behind = hold_run(arena, session, gate), arena.submit(session, ledger_line(0.1))
    wires.sql.proxy.cut()
    gate.touch()
    history = arena.fleet.data_dir / "workers" / VICTIM / "history.db"
    eventually(lambda: _kept(history) == [run], within=20, description="the outcome is on the disk")
    unstarted = arena.submit(other, "0.1")
    # Pause the leader, which would recover the run if the restart outlasted the lease.
    with processes.stopped(arena.fleet.pids["controller"]):
        arena.fleet.kill(VICTIM)
        wires.sql.proxy.heal()
        arena.fleet.restart(VICTIM)
        arena.wait_done(run, within=30)
    rows = arena.wait_done(run, behind, unstarted, within=30)
    assert [(row["status"], row["attempt"]) for row in rows] == [("completed", 1)] * 3, arena.story(run)
    assert rows[0]["result"].endswith("lines\n")
    assert not arena.events(run, "run.recovered")
    assert _kept(history) == []


def _kept(history: Path) -> list[str]:
    with sqlite3.connect(f"file:{history}?mode=ro", uri=True) as db:
        return [row[0] for row in db.execute("SELECT run_id FROM outcomes")]


def test_stopped_host_is_replaced_during_spawn(arena: FleetHarness) -> None:
    """The worker detects a stopped idle host on its next request."""
    host = arena.fleet.host_pid(VICTIM)
    with processes.stopped(host):
        run = arena.submit(arena.session(), first_long(0.1))
        [row] = arena.wait_done(run, within=12)
    assert row["status"] == "completed", arena.story(run)
    assert arena.fleet.host_pid(VICTIM) != host
