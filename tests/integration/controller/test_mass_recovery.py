"""The leader recovers many runs in bounded batches, and one bad run spares the others."""

from datetime import timedelta

import pytest
from sqlalchemy import Engine, event

from oah.core.policy.recovery.lost_runs import Strategy
from oah.services.dispatch.placement import SessionPlacement
from oah.services.recovery import orphans
from oah.services.recovery.rehydrate import Rehydrator

SWEEPS = ("recover_expired_leases", "recover_stale_owners")


def lose_runs(world, sessions):
    """Start a run in each session, and let their leases expire."""
    worker = world.workers["w1"]
    runs = [world.submit(session).run.id for session in sessions]
    for _ in sessions:
        worker.claim()
        worker.start()
        worker.entries.clear()
    assert list_statuses(world, runs) == ["running"] * len(runs)
    world.advance(world.lease / world.second + 0.1)
    return runs


def list_statuses(world, runs):
    return [world.store.runs.get_run(run, None).status for run in runs]


@pytest.mark.parametrize(("strategy", "status"), [(Strategy.REQUEUE_RUNNING, "queued"), (Strategy.FAIL, "failed")])
def test_statements_do_not_grow_with_the_lost_runs(make_world, strategy, status):
    def count_statements(size):
        world = make_world(sessions=size, strategy=strategy)
        runs = lose_runs(world, world.sessions)
        statements = []

        def record(*arguments):
            statements.append(arguments)

        event.listen(Engine, "before_cursor_execute", record)
        try:
            world.lead(0, "recover_expired_leases")
        finally:
            event.remove(Engine, "before_cursor_execute", record)
        assert list_statuses(world, runs) == [status] * size
        return len(statements)

    assert count_statements(2) == count_statements(12)


def test_database_error_fails_only_one_recovery(make_world):
    world = make_world(sessions=5)
    runs = lose_runs(world, world.sessions)
    # The session's next event then takes a number that is in use.
    world.sql.execute(f"UPDATE sessions SET event_seq = 0 WHERE id = '{world.sessions[3]}'")
    world.lead(0, "recover_expired_leases")
    assert list_statuses(world, runs) == ["queued", "queued", "queued", "running", "queued"]
    assert [each.run_id for each in world.store.owners.list_owners()] == [runs[3]]


@pytest.mark.parametrize("duty", SWEEPS)
def test_each_batch_reports_progress_and_another_leader_finishes(make_world, monkeypatch, duty):
    monkeypatch.setattr(orphans, "BATCH_SIZE", 2)
    world = make_world(sessions=5)
    runs = lose_runs(world, world.sessions)
    seen = set()

    def progress():
        seen.add(list_statuses(world, runs).count("queued"))
        return 4 not in seen

    world.leaders[0].duties[duty].work(progress)
    assert (seen, list_statuses(world, runs).count("running")) == ({0, 2, 4}, 1)
    world.lead(1, *SWEEPS)
    assert [world.store.runs.get_run(run, None).recovery_attempts for run in runs] == [1] * 5


def test_relay_waits_for_the_rebuild(make_world):
    """It would otherwise put a newer session before those that the rebuild has yet to queue."""
    world = make_world()
    leader = world.leaders[0]
    world.submit(world.sessions[0], enqueued=False)
    world.advance(3)
    world.flush()
    leader.duties["check_epoch"].work(lambda: False)
    leader.run("enqueue_missed_runs")
    assert not any(each.sessions for each in world.broker.queue_stats().ready)
    leader.run("check_epoch")
    assert sum(each.sessions for each in world.broker.queue_stats().ready) == 1


@pytest.mark.parametrize("is_expired", [False, True])
def test_restored_lease_replaces_another_claim_only_if_that_has_expired(make_world, is_expired):
    world = make_world()
    session, worker = world.sessions[0], world.workers["w1"]
    world.submit(session)
    worker.claim()
    worker.start()
    claimed = worker.entries[session].claimed.token
    if is_expired:
        world.redis.age(world.lease // timedelta(milliseconds=1) + 1)
    world.sql.execute("UPDATE session_owners SET claim_token = 'earlier'")
    leader = world.leaders[0]
    epoch = leader.epochs.current()
    leader.services.check_owners(epoch, world.store.owners.list_owners(), lambda: True)
    assert world.broker.get_leases(epoch, [session])[0].token == ("earlier" if is_expired else claimed)


def test_rebuild_reads_every_page(make_world):
    world = make_world(sessions=6)
    for session in world.sessions:
        world.submit(session)
        world.submit(session, delay=1000)
    world.workers["w1"].claim(want=2)
    world.workers["w1"].start()
    world.flush()
    leader = world.leaders[0]
    leader.duties["check_epoch"].work(lambda: False)
    epoch = world.store.recovery.current_epoch()
    places = SessionPlacement(world.store, world.broker)
    rebuild = Rehydrator(world.store, places, world.lease, leader.context.decisions, page=1, keep=2)
    assert rebuild(epoch, lambda: True).deferred == 6
    assert [each.place for each in world.broker.get_leases(epoch, world.sessions)] == ["leased"] * 2 + ["ready"] * 4
