"""Test recovery from Redis flushes and stale snapshots, including stalled and crashed leaders."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from oah.adapters.sql.store import open_store
from oah.core.model.dispatch.epoch import EpochState
from oah.core.model.ids import EpochId
from oah.core.model.runs.run import RunStatus
from oah.core.model.sessions.session import HoldReason, Placement
from oah.core.policy.dispatch.epochs import EpochMismatch, Suspect, Trusted
from oah.errors import Rebuilding
from oah.ports.telemetry import NullTelemetry
from oah.services.dispatch.epoch import EpochTracker
from tests.model.stores import RawPostgres, RawRedis, RawSqlite
from tests.model.world import LEASE, SECOND, World
from tests.support.harnesses.worlds import MakeWorld, warm_up
from tests.support.servers.servers_redis import REDIS_7, FakeServer, RealServer

pytestmark = pytest.mark.expensive

L = LEASE / SECOND


def _status(world: World, run_id: str) -> RunStatus:
    return RunStatus(world.sql.rows(f"SELECT status FROM runs WHERE id = '{run_id}'")[0][0])


def _place(world: World, number: int) -> Placement:
    return world.broker.get_leases(world.leaders[0].epochs.refresh(), [world.sessions[number]])[0].place


def _in_all_states(world: World) -> dict[str, str]:
    """Create running, parked, queued, delayed and held runs. Return their IDs by name."""
    world.submit(world.sessions[0])
    running = world.submit(world.sessions[1])
    parked = world.submit(world.sessions[2])
    worker = world.workers["w1"]
    worker.claim(want=3)
    worker.start()
    worker.settle(world.sessions[0])
    worker.settle(world.sessions[2], park=True)
    behind = world.submit(world.sessions[1])
    queued = world.submit(world.sessions[0])
    delayed = world.submit(world.sessions[0], delay=3)
    held = world.submit(world.sessions[3])
    world.store.sessions.hold_session(world.sessions[3], None, HoldReason.PAUSED, until_in=None)
    names = {"running": running, "parked": parked, "behind": behind, "queued": queued, "delayed": delayed, "held": held}
    return {name: accepted.run.id for name, accepted in names.items()}


def test_a_process_without_an_epoch_waits(make_world: MakeWorld) -> None:
    world = make_world()
    world.sql.execute("DELETE FROM dispatch_epochs")
    keeper = world.keeper()
    with pytest.raises(Rebuilding):
        keeper.current()
    assert keeper.check().decision == Suspect(EpochMismatch.FIRST)


@pytest.mark.journey
def test_flush_with_runs_in_all_states(make_world: MakeWorld) -> None:
    """No run is interrupted, duplicated or lost, and queued runs are re-enqueued."""
    world = make_world(sessions=4)
    runs = _in_all_states(world)
    before = world.leaders[0].epochs.current()
    world.flush()
    world.lead(0, "check_epoch", "recover_expired_leases", "recover_stale_owners")
    assert world.leaders[0].epochs.current() != before
    assert world.broker.read_epoch().state is EpochState.OPEN
    assert [_place(world, n) for n in range(4)] == [Placement.READY, Placement.LEASED, Placement.PARKED, Placement.HELD]
    assert _status(world, runs["running"]) is RunStatus.RUNNING
    for worker in world.workers.values():
        worker.renew()
        worker.mark()
    assert sorted(world.workers["w1"].living()) == sorted([world.sessions[1], world.sessions[2]])
    world.advance(3.1)
    world.lead(0, "promote_due_runs")
    assert world.sql.rows("SELECT count(*) FROM runs WHERE deferred")[0][0] == 0, "the delayed run is due again"
    world.check()


@pytest.mark.journey
def test_flush_preserves_runs_of_slow_workers(make_world: MakeWorld) -> None:
    """The leader polls every second, while workers do not renew for almost a lease period."""
    world = make_world()
    run = world.submit(world.sessions[0]).run
    world.workers["w1"].claim()
    world.workers["w1"].start()
    world.flush()
    for _ in range(4):
        world.lead(0)
        world.advance(1.0)
    assert _status(world, run.id) is RunStatus.RUNNING
    world.workers["w1"].renew()
    world.advance(2.0)
    world.lead(0)
    assert _status(world, run.id) is RunStatus.RUNNING
    assert world.workers["w1"].living() == [run.session_id]


@pytest.mark.journey
def test_dead_worker_runs_are_recovered_after_flush(make_world: MakeWorld) -> None:
    world = make_world()
    run = world.submit(world.sessions[0]).run
    world.workers["w1"].claim()
    world.workers["w1"].start()
    world.workers["w1"].entries.clear()
    world.flush()
    world.lead(0)
    world.advance(L - 0.5)
    world.lead(0)
    assert _status(world, run.id) is RunStatus.RUNNING
    world.advance(2.0)
    world.lead(0)
    assert _status(world, run.id) is RunStatus.QUEUED


@pytest.mark.journey
def test_claims_are_blocked_until_leases_are_restored(make_world: MakeWorld) -> None:
    """A session must not be claimed during a rebuild before its owner's lease is restored."""
    world = make_world()
    world.submit(world.sessions[0])
    world.workers["w1"].claim()
    world.workers["w1"].start()
    world.submit(world.sessions[0])
    world.flush()
    claimed: list[int] = []

    def claim() -> None:
        world.workers["w2"].epochs.refresh()
        world.workers["w2"].claim()
        claimed.append(len(world.workers["w2"].entries))

    world.leaders[0].broker.before["restore"] = claim
    world.leaders[0].broker.before["open"] = claim
    world.lead(0, "check_epoch")
    assert claimed == [0, 0]
    assert _place(world, 0) is Placement.LEASED


@pytest.mark.journey
def test_rebuild_preserves_queue_order(make_world: MakeWorld) -> None:
    world = make_world(sessions=6)
    order = [4, 1, 5, 0, 3, 2]
    for number in order:
        world.submit(world.sessions[number])
        world.advance(1.0)
    world.flush()
    world.lead(0, "check_epoch")
    world.submit(world.sessions[0])
    taken = []
    for _ in order:
        world.workers["w1"].claim(want=1)
        taken += [s for s in world.workers["w1"].entries if s not in taken]
    assert taken == [world.sessions[number] for number in order]


@pytest.mark.parametrize("call", ["restore", "hold", "open", "ensure"])
@pytest.mark.parametrize("executed", [True, False])
@pytest.mark.journey
def test_next_leader_finishes_interrupted_rebuild(make_world: MakeWorld, call: str, executed: bool) -> None:
    world = make_world(sessions=4)
    runs = _in_all_states(world)
    world.flush()
    broker = world.leaders[0].broker
    (broker.loses if executed else broker.fails).add(call)
    world.lead(0, "check_epoch")
    world.lead(1, "check_epoch", "scan_placements")
    world.advance(2.1)
    world.lead(1, "repair_placements")
    assert world.broker.read_epoch().state is EpochState.OPEN
    assert [_place(world, n) for n in range(4)] == [Placement.READY, Placement.LEASED, Placement.PARKED, Placement.HELD]
    assert _status(world, runs["running"]) is RunStatus.RUNNING


@pytest.mark.journey
def test_next_leader_replaces_partially_created_epoch(make_world: MakeWorld) -> None:
    """The new epoch reached SQL but not Redis, so the next leader creates another."""
    world = make_world()
    world.submit(world.sessions[0])
    world.flush()
    world.leaders[0].broker.fails.add("mint")
    world.lead(0, "check_epoch")
    world.lead(1, "check_epoch")
    assert isinstance(world.leaders[1].epochs.check().decision, Trusted)
    world.workers["w1"].epochs.refresh()
    world.workers["w1"].claim()
    assert len(world.workers["w1"].entries) == 1


@pytest.mark.journey
def test_a_stalled_leader_does_not_overwrite_a_newer_epoch(make_world: MakeWorld) -> None:
    world = make_world()
    world.flush()
    world.leaders[0].store.before["mint_epoch"] = lambda: world.lead(1, "check_epoch")
    world.lead(0, "check_epoch")
    newest = world.store.recovery.current_epoch()
    assert newest == world.leaders[1].epochs.current()
    world.flush()
    world.leaders[0].broker.before["mint"] = lambda: world.lead(1, "check_epoch")
    world.lead(0, "check_epoch")
    assert world.broker.read_epoch().id == world.leaders[1].epochs.current() == world.store.recovery.current_epoch()


@pytest.mark.journey
def test_epoch_change_during_check_is_trusted(make_world: MakeWorld) -> None:
    """Reading the old ID from SQL and the new one from Redis must not create a third epoch."""
    world = make_world()
    new = EpochId("epoch_by_another")

    def mint() -> None:
        assert world.store.recovery.mint_epoch(new, over=world.store.recovery.current_epoch())
        assert world.broker.mint(new, seen=world.broker.read_epoch().id)
        assert world.broker.open(new)

    world.leaders[0].broker.before["read_epoch"] = mint
    assert isinstance(world.leaders[0].epochs.check().decision, Trusted)
    assert world.leaders[0].epochs.current() == new


def test_data_of_another_deployment_is_unknown(make_world: MakeWorld) -> None:
    world = make_world()
    world.flush()
    assert world.broker.mint(EpochId("epoch_of_others"), seen=None)
    assert world.leaders[0].epochs.check().decision == Suspect(EpochMismatch.UNKNOWN)
    world.lead(0, "check_epoch")
    assert isinstance(world.leaders[0].epochs.check().decision, Trusted)


def test_older_epoch_is_suspect(make_world: MakeWorld) -> None:
    world = make_world()
    world.remember()
    world.flush()
    world.lead(0, "check_epoch")
    world.bring_back()
    assert world.leaders[0].epochs.check().decision == Suspect(EpochMismatch.OLDER)


@pytest.mark.journey
def test_an_old_snapshot_under_the_same_epoch_is_healed_by_reconcile(make_world: MakeWorld) -> None:
    """Redis reverts to stale queues without a detectable restart."""
    world = make_world()
    early = world.submit(world.sessions[0]).run
    world.remember()
    world.workers["w1"].claim()
    world.workers["w1"].start()
    late = world.submit(world.sessions[1]).run
    world.bring_back()
    assert [_place(world, 0), _place(world, 1)] == [Placement.READY, Placement.IDLE]
    world.lead(0, "check_epoch", "recover_expired_leases", "recover_stale_owners", "scan_placements")
    world.workers["w1"].renew()
    assert _place(world, 0) is Placement.LEASED
    world.advance(2.1)
    world.workers["w1"].renew()
    world.workers["w1"].mark()
    world.lead(0, "repair_placements")
    assert _place(world, 1) is Placement.READY
    assert _status(world, early.id) is RunStatus.RUNNING
    world.workers["w2"].claim()
    world.workers["w2"].start()
    assert _status(world, late.id) is RunStatus.RUNNING
    world.check()


@pytest.mark.journey
def test_renewal_uses_redis_epoch_during_sql_outage(make_world: MakeWorld) -> None:
    world = make_world()
    leader = world.leaders[0]
    keeper = EpochTracker(leader.store.recovery, leader.broker, world.ids, NullTelemetry())  # type: ignore[arg-type]
    current = keeper.refresh_for_renewal(leader.broker)
    leader.store.fails.add("current_epoch")
    assert keeper.refresh_for_renewal(leader.broker) == current
    world.flush()
    leader.store.fails.add("current_epoch")
    with pytest.raises(Exception, match="current_epoch"):
        keeper.refresh_for_renewal(leader.broker)


def test_embedded_restart_rebuilds_from_sql(sqlite_template: Path, tmp_path: Path) -> None:
    """The in-process broker dies with its process, so only SQL data remains."""
    path = tmp_path / "oah.db"
    path.write_bytes(sqlite_template.read_bytes())
    with closing(open_store(f"sqlite:///{path}")) as store:
        before = FakeServer()
        world = warm_up(World(store, before.broker(), RawSqlite(path), RawRedis(before.client())))
        running = world.submit(world.sessions[0]).run
        world.workers["w1"].claim()
        world.workers["w1"].start()
        queued = world.submit(world.sessions[1]).run
        dead = world.workers["w1"].id

        after = FakeServer()
        again = World(store, after.broker(), RawSqlite(path), RawRedis(after.client()), sessions=0)
        again.lead(0)
        found = again.broker.get_leases(again.leaders[0].epochs.current(), world.sessions[:2])
        assert [each.place for each in found] == [Placement.LEASED, Placement.READY]
        recovered = again.leaders[0].services.recover.recover_dead_workers([dead], by="w1.next")
        assert [(each.owner.run_id, each.applied) for each in recovered] == [(running.id, True)]
        again.workers["w1"].claim(want=3)
        again.workers["w1"].start()
        assert _status(again, running.id) is _status(again, queued.id) is RunStatus.RUNNING


def test_a_server_that_restarted_from_its_snapshot_is_suspect(
    postgres_url: str, tmp_path: Path, redis7: RealServer
) -> None:
    """Redis restarts with the right epoch but stale queues. Its changed run ID reveals the restart."""
    with closing(open_store(postgres_url)) as store, psycopg.connect(postgres_url, autocommit=True) as behind:
        world = warm_up(World(store, redis7.broker(), RawPostgres(behind), RawRedis(redis7.client())))
        epoch = world.store.recovery.current_epoch()
        early = world.submit(world.sessions[0]).run
        redis7.client().save()
        world.workers["w1"].claim()
        world.workers["w1"].start()
        late = world.submit(world.sessions[1]).run
        redis7.stop()
        redis7.start()
        world.redis.client = redis7.client()
        assert world.broker.read_epoch().id == epoch
        assert world.leaders[0].epochs.check().decision == Suspect(EpochMismatch.SERVER_CHANGED)
        world.lead(0)
        assert world.store.recovery.current_epoch() != epoch
        assert [_place(world, 0), _place(world, 1)] == [Placement.LEASED, Placement.READY]
        world.workers["w1"].renew()
        assert world.workers["w1"].living() == [world.sessions[0]]
        world.workers["w2"].epochs.refresh()
        world.workers["w2"].claim()
        world.workers["w2"].start()
        assert _status(world, early.id) is _status(world, late.id) is RunStatus.RUNNING
        world.check()


@pytest.fixture
def redis7() -> Iterator[RealServer]:
    """Provide a dedicated Redis server that the test can restart."""
    server = RealServer("redis7-restarted", REDIS_7)
    server.start()
    yield server
    server.remove()
