"""Reproduce failure scenarios from docs/reference/failures.md."""

import os
import signal
import time
from collections.abc import Iterator
from datetime import timedelta

import pytest

from oah.adapters.sql.store import open_store
from oah.cli.doctor.consistency import check_consistency
from tests.support import eventually
from tests.support.harnesses.scenes import LEASE, OutageHarness, RunTracker, open_outage_harness
from tests.support.servers.servers_redis import RealServer, valkey_binary
from tests.support.servers.servers_sql import PostgresServer

pytestmark = pytest.mark.chaos


@pytest.fixture(scope="module")
def scene(postgres_server: PostgresServer) -> Iterator[OutageHarness]:
    with open_outage_harness(postgres_server, RealServer("valkey", valkey_binary()), workers=2, slots=4) as found:
        yield found


def place(scene: OutageHarness, session: str) -> dict[str, str]:
    """Return the session's Redis hash."""
    found = scene.server.client().hgetall(f"oah:{{0}}:session:{session}")
    return {key.decode(): value.decode() for key, value in found.items()}


def test_sigterm_between_claim_and_start_releases_session(scene: OutageHarness) -> None:
    """The worker exits cleanly without using an attempt or waiting for lease expiry."""
    with scene.act() as act:
        session = act.session()
        with scene.only("worker-1"):
            scene.near.sql.delay(1.0)
            run = act.submit(session, "0.2")
            eventually(lambda: place(scene, session).get("state") == "leased", within=10, description="it is claimed")
            assert act.rows([run])[run]["attempt"] == 0, "the run started before the fault was armed"
            scene.fleet.signal("worker-1", signal.SIGTERM)
        assert scene.fleet.wait_exit("worker-1", within=60) == 0
        assert not place(scene, session).get("worker", "").startswith("worker-1"), "it has released the session"
        scene.near.sql.heal()
        act.wait_terminal(within=20)
        act.untouched([run])


def faults(scene: OutageHarness) -> dict[str, tuple[str, ...]]:
    """Return the faults found by a queue audit."""
    store, broker = open_store(scene.postgres.url(scene.database)), scene.server.broker()
    try:
        found = check_consistency(store, broker, lease=timedelta(seconds=LEASE), pause=lambda _: None)
        return {str(fault): tuple(map(str, sessions)) for fault, sessions in found.faults.items()}
    finally:
        store.close()
        broker.close()


def test_loss_of_any_redis_key_is_repaired(scene: OutageHarness) -> None:
    """State is restored from SQL within seconds, without interrupting or duplicating runs."""
    with scene.act() as act:
        client = scene.server.client()
        busy, paused = act.sessions(2), act.session()
        active = act.submit_all(busy, "14")
        behind = act.submit_all(busy, "0.1")
        act.client.pause_session(paused)
        held = act.submit(paused, "0.1")
        delayed = act.submit(act.session(), "0.1", delay=20)
        act.wait_running(active)
        kept = ("epoch", "poison")
        names = [key.decode() for key in client.scan_iter(match="oah:?0?:*")]
        names = [key for key in sorted(names) if not key.removeprefix("oah:{0}:").startswith(kept)]
        slowest = 0.0
        for name in names:
            client.delete(name)
            begun = time.monotonic()
            act.wait_terminal([act.submit(act.session(), "0.02")], within=20)
            slowest = max(slowest, time.monotonic() - begun)
        eventually(lambda: not faults(scene), within=30, every=0.5, description="the audit finds nothing")
        print(f"{len(names)} keys deleted, one after the other; a run took at most {slowest:.2f} s")
        assert len(names) >= 8
        act.client.resume_session(paused)
        act.wait_terminal([*active, *behind, held, delayed])
        act.untouched(act.runs)


def test_processes_reconnect_after_redis_faults(scene: OutageHarness) -> None:
    """After disconnects, stalls, restarts and flushes, runs start within seconds without a process restart."""
    processes = dict(scene.fleet.pids)
    took: dict[str, float] = {}

    def measure_delay(act: RunTracker, description: str) -> None:
        begun = time.monotonic()
        act.wait_terminal(act.submit_all(act.sessions(2), "0.05"), within=30)
        took[description] = time.monotonic() - begun

    with scene.act() as act:
        measure_delay(act, "at peace")
        for _ in range(4):
            scene.server.client().execute_command("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
            measure_delay(act, "clients killed")
        scene.server.client().execute_command("DEBUG", "SLEEP", "2")
        measure_delay(act, "asleep")
        scene.server.stop()
        scene.server.start()
        measure_delay(act, "restarted")
        scene.server.client().flushall()
        measure_delay(act, "emptied")
        print({description: round(seconds, 2) for description, seconds in took.items()})
        act.untouched(act.runs)
    assert scene.fleet.pids == processes
    assert max(took.values()) < 25


def test_long_runs_and_worker_churn_cause_no_recovery(scene: OutageHarness) -> None:
    """Runs longer than two lease periods fill all slots while more are queued and workers come and go."""
    with scene.act() as act:
        scene.fleet.kill("worker-2", signal.SIGTERM)
        long = act.submit_all(act.sessions(4), f"{2 * LEASE + 2:g}")
        act.wait_running(long)
        waiting = [run for _ in range(2) for run in act.submit_all(act.sessions(10), "0.3")]
        for _ in range(4):
            scene.fleet.restart("worker-2")
            eventually(lambda: act.on("worker-2") or not scene.query(WAITING), within=20, description="it takes some")
            scene.fleet.kill("worker-2", signal.SIGTERM, reap=20)
        scene.fleet.restart("worker-2")
        act.wait_terminal()
        rows = act.rows([*long, *waiting]).values()
        assert {(row["status"], row["recovery_attempts"]) for row in rows} == {("completed", 0)}
        act.untouched(long)
        recovered = "SELECT count(*) FROM run_events WHERE type = 'run.recovered' AND run_id = ANY(%s)"
        assert scene.query(recovered, act.runs)[0][0] == 0


WAITING = "SELECT id FROM runs WHERE status = 'queued' AND NOT deferred"


def test_frozen_worker_is_fenced_after_resuming(scene: OutageHarness) -> None:
    """After a freeze of two lease periods, only the successor's attempt counts. The worker then takes new runs."""
    with scene.act() as act:
        with scene.only("worker-1"):
            run = act.submit(act.session(), "9")
            act.wait_running([run])
        pid = scene.fleet.pids["worker-1"]
        os.kill(pid, signal.SIGSTOP)
        try:
            eventually(
                lambda: [x for x in act.lines() if x.attempt == 2], within=40, every=0.2, description="a successor"
            )
        finally:
            os.kill(pid, signal.SIGCONT)
        act.wait_terminal(within=40)
        [row] = act.rows([run]).values()
        assert (row["status"], row["attempt"], row["recovery_attempts"]) == ("completed", 2, 1)
        with scene.only("worker-1"):
            act.wait_terminal([act.submit(act.session(), "0.1")], within=30)
