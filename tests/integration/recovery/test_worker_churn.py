"""Test recovery with pruned worker records, concurrent recovery and worker churn."""

import random
from collections import Counter

import pytest

from oah.core.model.ids import RunId, SessionId
from oah.core.model.runs.run import RecoveryState, Run, RunStatus
from tests.model.world import LEASE, SECOND, SimWorker, World
from tests.support.harnesses.worlds import MakeWorld

pytestmark = pytest.mark.expensive

L = LEASE / SECOND


def _run(world: World, run_id: RunId) -> Run:
    return world.store.runs.get_run(run_id, None)


def _running(world: World, count: int) -> list[RunId]:
    """Start a run on w1 in each of `count` sessions."""
    sessions = [SessionId(f"{number:04d}") for number in range(count)]
    for session in sessions:
        world.open_session(session)
    runs = [world.submit(session).run.id for session in sessions]
    world.workers["w1"].claim(want=count)
    world.workers["w1"].start()
    assert _run(world, runs[-1]).status is RunStatus.RUNNING
    return runs


def test_run_is_recovered_after_worker_record_is_pruned(make_world: MakeWorld) -> None:
    """Orphan detection uses unconfirmed owner rows and needs no worker record."""
    world = make_world(sessions=0)
    [run] = _running(world, 1)
    lost = world.workers["w1"].id
    world.store.recovery.record_worker(lost, "w1", "host")
    world.workers["w1"].entries.clear()
    world.broker.deregister_worker(lost)
    world.sql.execute("DELETE FROM workers")
    world.advance(L + 0.1)
    world.lead(0)
    after = _run(world, run)
    assert (after.status, after.recovery_state) == (RunStatus.QUEUED, RecoveryState.REQUEUED)


def test_drain_and_recovery_do_not_requeue_twice(make_world: MakeWorld) -> None:
    """A drain releases the run after recovery has read it but before recovery writes."""
    world = make_world(sessions=0)
    [run] = _running(world, 1)
    session = _run(world, run).session_id
    for round_ in range(20):
        worker = world.workers["w1"]
        seen = world.store.owners.list_owners()
        worker.release(session)
        world.leaders[0].services.recover(seen, cause="worker_lost", by="late")
        after = _run(world, run)
        assert (after.status, after.recovery_attempts, after.attempt) == (RunStatus.QUEUED, 0, round_ + 1)
        world.kill("w1", known_dead=True)
        assert _run(world, run).recovery_attempts == 0
        world.workers["w1"].claim()
        world.workers["w1"].start()
    world.check()


@pytest.mark.release
def test_bulk_recovery_survives_database_outage(make_world: MakeWorld) -> None:
    """Each of 100 runs is recovered once despite a lost commit reply and a lost statement."""
    world = make_world(sessions=0)
    runs = _running(world, 100)
    world.workers["w1"].entries.clear()
    world.advance(L + 0.1)
    leader = world.leaders[0]
    leader.store.fails.add("apply_recovery")
    world.lead(0, "recover_expired_leases")
    assert _run(world, runs[0]).status is RunStatus.RUNNING
    leader.store.loses.add("apply_recovery")
    world.lead(0, "recover_expired_leases")
    world.lead(1, "recover_expired_leases", "recover_stale_owners")
    world.lead(0, "recover_expired_leases", "recover_stale_owners")
    after = [_run(world, run) for run in runs]
    assert Counter((run.status, run.recovery_attempts) for run in after) == {(RunStatus.QUEUED, 1): 100}
    world.check()
    world.check_places()


@pytest.mark.release
def test_worker_churn_causes_no_recovery(make_world: MakeWorld) -> None:
    """Thirty workers start, claim and finish or drain, with a leader pass at every step."""
    world = make_world(sessions=12)
    chance = random.Random(17)
    for session in world.sessions:
        for _ in range(3):
            world.submit(session)
    for number in range(30):
        name = f"storm-{number}"
        worker = world.workers[name] = SimWorker(world, name)
        worker.claim(want=chance.randint(1, 4))
        world.lead(0, "recover_expired_leases", "recover_stale_owners")
        worker.start()
        world.lead(1, "recover_expired_leases", "recover_stale_owners")
        for each in world.workers.values():
            each.renew()
            each.mark()
        world.advance(chance.uniform(0.1, 1.0))
        for leaver in chance.sample(sorted(world.workers), 2):
            for session in list(world.workers[leaver].entries):
                if world.workers[leaver].entries[session].fence is None:
                    continue
                if chance.random() < 0.5:
                    world.workers[leaver].settle(session)
                else:
                    world.workers[leaver].release(session)
    world.check()
    assert {_run(world, run).recovery_attempts for run in world.accepted} == {0}
    notes = [
        note
        for leader in world.leaders
        for note in leader.services.recover.decisions.recent()
        if note.kind == "recovery"
    ]
    assert notes == []
