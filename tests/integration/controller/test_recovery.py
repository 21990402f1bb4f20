"""Test lost-worker detection and recovery policies, including stalled and crashed leaders."""

from datetime import timedelta

import pytest

from oah.core.model.ids import RunId, SessionId
from oah.core.model.runs.run import ReadyClass, RecoveryState, Run, RunStatus
from oah.core.model.sessions.session import Placement
from oah.core.policy.recovery.lost_runs import Strategy
from oah.errors import Unavailable
from oah.ports.broker.protocol import ClaimedSession
from oah.services.runs.cancel import cancel
from tests.model.world import LEASE, SECOND, Entry, World
from tests.support.harnesses.worlds import MakeWorld

pytestmark = pytest.mark.expensive

L = LEASE / SECOND


def _run(world: World, run_id: RunId) -> Run:
    return world.store.runs.get_run(run_id, None)


def _place(world: World, session: SessionId) -> Placement:
    return world.broker.get_leases(world.leaders[0].epochs.refresh(), [session])[0].place


def _running(world: World, name: str = "w1") -> Run:
    """Submit a run and start it on the named worker."""
    accepted = world.submit(world.sessions[0])
    world.workers[name].claim()
    world.workers[name].start()
    run = _run(world, accepted.run.id)
    assert run.status is RunStatus.RUNNING
    return run


@pytest.mark.journey
def test_a_lost_worker_is_noticed_within_a_lease_and_two_seconds(make_world: MakeWorld) -> None:
    world = make_world()
    run = _running(world)
    world.workers["w1"].entries.clear()  # Simulate a dead worker.
    for _ in range(int(L)):
        world.lead(0)
        assert _run(world, run.id).status is RunStatus.RUNNING
        world.advance(0.9)
    world.advance(2.0)
    world.lead(0)
    after = _run(world, run.id)
    assert after.status is RunStatus.QUEUED
    assert (after.attempt, after.recovery_attempts, after.recovery_state) == (1, 1, RecoveryState.REQUEUED)
    assert (after.worker_id, after.claim_token, after.started_at) == (None, None, None)
    assert _place(world, run.session_id) is Placement.READY
    world.workers["w2"].claim()
    world.workers["w2"].start()
    again = _run(world, run.id)
    assert (again.status, again.attempt) == (RunStatus.RUNNING, 2)


def test_a_recovered_run_keeps_its_place_before_later_ones(make_world: MakeWorld) -> None:
    world = make_world()
    first = _running(world)
    second = world.submit(first.session_id).run
    world.kill("w1", known_dead=True)
    for expected in (first.id, second.id):
        world.workers["w2"].claim()
        world.workers["w2"].start()
        assert _run(world, expected).status is RunStatus.RUNNING
        world.workers["w2"].settle(first.session_id)


@pytest.mark.parametrize(
    ("strategy", "status", "state"),
    [
        (Strategy.FAIL, RunStatus.FAILED, RecoveryState.FAILED),
        (Strategy.REQUEUE_RUNNING, RunStatus.QUEUED, RecoveryState.REQUEUED),
        (Strategy.REQUEUE_ALL, RunStatus.QUEUED, RecoveryState.REQUEUED),
    ],
)
@pytest.mark.journey
def test_policies(make_world: MakeWorld, strategy: Strategy, status: RunStatus, state: RecoveryState) -> None:
    world = make_world(strategy=strategy)
    run = _running(world)
    later = world.submit(run.session_id).run
    world.kill("w1", known_dead=True)
    after = _run(world, run.id)
    assert (after.status, after.recovery_state) == (status, state)
    assert _place(world, run.session_id) is Placement.READY
    assert _run(world, later.id).status is RunStatus.QUEUED


def test_run_is_quarantined_after_max_recoveries(make_world: MakeWorld) -> None:
    world = make_world(max_attempts=2)
    run = _running(world)
    for _ in range(2):
        world.kill("w1", known_dead=True)
        assert _run(world, run.id).status is RunStatus.QUEUED
        world.workers["w1"].claim()
        world.workers["w1"].start()
    world.kill("w1", known_dead=True)
    after = _run(world, run.id)
    assert (after.status, after.recovery_state) == (RunStatus.FAILED, RecoveryState.QUARANTINED)
    assert after.recovery is not None
    assert after.recovery["reason"] == "max_attempts_exhausted"


def test_zero_max_attempts_disables_requeue(make_world: MakeWorld) -> None:
    world = make_world(max_attempts=0)
    run = _running(world)
    world.kill("w1", known_dead=True)
    assert _run(world, run.id).status is RunStatus.FAILED


def test_pending_cancel_overrides_recovery(make_world: MakeWorld) -> None:
    world = make_world()
    run = _running(world)
    cancel(world.store, world.broker, world.store.recovery.current_epoch(), run.id, None, by="test")
    world.kill("w1", known_dead=True)
    assert _run(world, run.id).status is RunStatus.CANCELLED


@pytest.mark.journey
def test_a_parked_session_without_a_run_only_loses_its_owner(make_world: MakeWorld) -> None:
    world = make_world()
    run = _running(world)
    world.workers["w1"].settle(run.session_id, park=True)
    assert _place(world, run.session_id) is Placement.PARKED
    world.workers["w1"].entries.clear()
    world.advance(L + 0.1)
    world.lead(0)
    assert world.store.owners.list_owners() == []
    assert _place(world, run.session_id) is Placement.IDLE
    assert _run(world, run.id).status is RunStatus.COMPLETED


@pytest.mark.journey
def test_a_run_for_a_parked_session_whose_owner_died_is_not_lost(make_world: MakeWorld) -> None:
    world = make_world()
    run = _running(world)
    world.workers["w1"].settle(run.session_id, park=True)
    waiting = world.submit(run.session_id).run
    world.kill("w1", known_dead=True)
    world.workers["w2"].claim()
    world.workers["w2"].start()
    assert _run(world, waiting.id).status is RunStatus.RUNNING


def test_confirmation_by_either_store_keeps_lease(make_world: MakeWorld) -> None:
    """A fresh Redis renewal or SQL mark is enough to prevent recovery."""
    for witness in ("renew", "mark"):
        world = make_world()
        run = _running(world)
        for _ in range(24):
            world.advance(0.9)
            getattr(world.workers["w1"], witness)()
            world.lead(0)
        assert _run(world, run.id).status is RunStatus.RUNNING, witness
        assert world.workers["w1"].living() == [run.session_id], witness


@pytest.mark.journey
def test_restored_lease_expires_with_sql_mark(make_world: MakeWorld) -> None:
    """A worker killed between a mark and a renewal must not gain a full lease period."""
    world = make_world()
    run = _running(world)
    world.advance(L - 1.5)
    world.workers["w1"].mark()
    world.workers["w1"].entries.clear()
    world.advance(1.6)
    world.lead(0)
    lease = world.broker.get_leases(world.leaders[0].epochs.refresh(), [run.session_id])[0]
    assert lease.place is Placement.LEASED
    assert lease.life is not None
    assert (L - 2.5) * SECOND < lease.life < (L - 1.5) * SECOND
    world.advance(L - 1.5)
    world.lead(0)
    assert _run(world, run.id).status is RunStatus.QUEUED


def _renewing_only(world: World, run: Run) -> None:
    """Renew only in Redis for over a lease period, then let the lease nearly expire."""
    for _ in range(8):
        world.advance(0.9)
        world.workers["w1"].renew()
    world.advance(4.0)
    assert world.workers["w1"].living() == [run.session_id]


@pytest.mark.journey
def test_concurrent_mark_prevents_recovery(make_world: MakeWorld) -> None:
    """The leader reads a stale mark, stalls, then reads a lease that has just expired."""
    world = make_world()
    run = _running(world)
    _renewing_only(world, run)

    def stall() -> None:
        world.workers["w1"].mark()
        world.advance(2.1)

    world.leaders[0].broker.before["get_leases"] = stall
    world.lead(0, "recover_stale_owners")
    [lease] = world.broker.get_leases(world.leaders[0].epochs.refresh(), [run.session_id])
    assert lease.token == _claimed(world, run).token, "a refused recovery leaves the owner's lease in place"
    world.workers["w2"].claim()
    world.workers["w2"].start()
    assert _run(world, run.id).status is RunStatus.RUNNING, "the row changed after it was read"
    assert world.workers["w1"].living() == [run.session_id]
    world.check()


def test_late_renewal_does_not_revive_expired_lease(make_world: MakeWorld) -> None:
    """The renewal arrives after the leader reads the lease but before it applies recovery."""
    world = make_world()
    run = _running(world)
    world.advance(L - 1.1)
    worker = world.workers["w1"]
    world.advance(1.2)
    assert worker.living() == []
    entry = Entry(_claimed(world, run), world.clock.boottime() - LEASE.total_seconds(), "running", agent=False)
    worker.entries[run.session_id] = entry
    world.leaders[0].store.before["apply_recovery"] = worker.renew
    world.lead(0, "recover_expired_leases")
    assert entry.confirmed < world.clock.boottime() - 1
    assert _run(world, run.id).status is RunStatus.QUEUED


def _claimed(world: World, run: Run) -> ClaimedSession:
    row = world.store.owners.get_owners([run.session_id])[0]
    return ClaimedSession(run.session_id, row.token, parked=False, ready_class=ReadyClass.INTERACTIVE)


def test_checker_detects_overlap_without_deadman(make_world: MakeWorld) -> None:
    """Negative control: without the deadman, one session has two live process trees."""
    world = make_world()
    run = _running(world)
    world.workers["w1"].deadman = lambda: None  # type: ignore[method-assign]
    world.advance(L + 0.1)
    world.lead(0, "recover_expired_leases")
    assert _run(world, run.id).status is RunStatus.QUEUED
    world.workers["w2"].claim()
    world.workers["w2"].start()
    with pytest.raises(AssertionError, match="I5"):
        world.check()


def test_concurrent_leaders_recover_run_once(make_world: MakeWorld) -> None:
    world = make_world()
    run = _running(world)
    world.workers["w1"].entries.clear()
    world.advance(L + 0.1)
    world.leaders[0].store.before["apply_recovery"] = lambda: world.lead(
        1, "recover_expired_leases", "recover_stale_owners"
    )
    world.lead(0, "recover_expired_leases", "recover_stale_owners")
    after = _run(world, run.id)
    assert (after.status, after.recovery_attempts) == (RunStatus.QUEUED, 1)


@pytest.mark.parametrize("call", ["recover", "get_queued_sessions"])
@pytest.mark.journey
def test_next_sweep_finishes_partial_recovery(make_world: MakeWorld, call: str) -> None:
    world = make_world()
    run = _running(world)
    world.workers["w1"].entries.clear()
    world.advance(L + 0.1)
    world.leaders[0].broker.fails.add(call)
    world.leaders[0].store.fails.add(call)
    world.lead(0, "recover_expired_leases")
    assert _run(world, run.id).status is RunStatus.QUEUED
    assert _place(world, run.session_id) is Placement.LEASED
    world.lead(1, "recover_expired_leases")
    assert _place(world, run.session_id) is Placement.READY


@pytest.mark.journey
def test_recovery_requires_both_stores(make_world: MakeWorld) -> None:
    world = make_world()
    run = _running(world)
    world.workers["w1"].entries.clear()
    world.advance(L + 0.1)
    for call in ("get_leases", "read_epoch", "now"):
        world.leaders[0].broker.fails.add(call)
        world.lead(0, "recover_stale_owners")
        assert _run(world, run.id).status is RunStatus.RUNNING, call


@pytest.mark.journey
def test_unstarted_claim_keeps_position_and_attempt_count(make_world: MakeWorld) -> None:
    world = make_world()
    run = world.submit(world.sessions[0]).run
    other = world.submit(world.sessions[1]).run
    world.workers["w1"].claim(want=1)
    world.workers["w1"].entries.clear()
    world.advance(L + 0.1)
    world.lead(0, "recover_expired_leases")
    world.workers["w2"].claim(want=1)
    world.workers["w2"].start()
    first = _run(world, run.id)
    assert (first.status, first.recovery_attempts) == (RunStatus.RUNNING, 0)
    assert _run(world, other.id).status is RunStatus.QUEUED


def test_session_is_ready_after_lost_free_and_lease_expiry(make_world: MakeWorld) -> None:
    world = make_world()
    run = _running(world)
    waiting = world.submit(run.session_id).run
    world.workers["w1"].settle(run.session_id, free_lost=True)
    assert _place(world, run.session_id) is Placement.LEASED
    world.advance(L + 0.1)
    world.lead(0, "recover_expired_leases")
    assert _place(world, run.session_id) is Placement.READY
    assert _run(world, waiting.id).status is RunStatus.QUEUED


@pytest.mark.journey
def test_a_stepped_clock_holds_recovery_for_one_lease(make_world: MakeWorld) -> None:
    """The Redis clock jumps forward a minute, expiring all leases."""
    world = make_world()
    run = _running(world)
    world.lead(0)
    world.redis.age(60_000)
    world.sql.age(60_000)  # Age the marks too, to test the hold alone.
    world.leaders[0].services.clocks.begin()
    world.lead(0, "recover_expired_leases", "recover_stale_owners")
    assert _run(world, run.id).status is RunStatus.RUNNING
    assert world.leaders[0].services.clocks.is_suspended()


def test_leader_detects_clock_jump(make_world: MakeWorld) -> None:
    world = make_world()
    leader = world.leaders[0]
    assert not leader.services.clocks.check()
    leader.broker.step = 60.0
    assert leader.services.clocks.check()
    world.advance(L - 0.5)
    assert leader.services.clocks.check()
    world.advance(1.0)
    assert not leader.services.clocks.check()


def test_redis_outage_does_not_trigger_clock_hold(make_world: MakeWorld) -> None:
    """Owners unconfirmed by both stores can be recovered as soon as the shard allows."""
    world = make_world()
    leader = world.leaders[0]
    leader.run("check_clocks")
    for _ in range(10):
        world.advance(1.0)
        leader.broker.fails = {"now", "read_epoch"}
        with pytest.raises(Unavailable):
            leader.run("check_clocks")
    leader.broker.heal()
    world.advance(1.0)
    leader.run("check_clocks")
    assert not leader.services.clocks.is_suspended()


def test_conflicting_row_does_not_block_recovery_batch(make_world: MakeWorld) -> None:
    """A concurrently changed row is skipped, and the others are recovered in the same pass."""
    world = make_world()
    runs = [world.submit(session).run for session in world.sessions]
    world.workers["w1"].claim(want=3)
    world.workers["w1"].start()
    world.workers["w1"].entries.clear()
    world.advance(L + 0.1)
    rows = world.store.owners.list_owners()
    assert len(rows) == 3

    def settle_one() -> None:
        world.store.recovery.apply_recovery([])
        row = rows[0]
        world.store.attempts.mark(row.worker_id, [(row.session_id, row.token)], timeout=timedelta(seconds=20))

    world.leaders[0].store.before["apply_recovery"] = settle_one
    world.lead(0, "recover_expired_leases", "recover_stale_owners")
    states = sorted(_run(world, run.id).status for run in runs)
    assert states == [RunStatus.QUEUED, RunStatus.QUEUED, RunStatus.RUNNING]
