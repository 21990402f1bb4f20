"""Test that reconciliation, relay, promotion and caps restore lost state without counting races as repairs."""

import pytest

from oah.core.model.dispatch.group import group_for_workspace
from oah.core.model.ids import RunId
from oah.core.model.runs.run import ReadyClass, RunStatus
from oah.core.model.sessions.session import HoldReason, Placement
from oah.errors import Backpressure
from oah.ports.broker.protocol import ReleaseRequest
from oah.ports.broker.types import WorkspaceLimit
from oah.services.dispatch.caps import RecomputeCaps
from oah.services.recovery.worker_cleanup import WorkerCleanup
from tests.model.world import LEASE, SECOND, World
from tests.support.harnesses.worlds import MakeWorld

L = LEASE / SECOND


class RecordingTelemetry:
    """Telemetry that records counters."""

    def __init__(self) -> None:
        self.counts: dict[tuple[str, str], float] = {}

    def count(self, name: str, value: float = 1, **labels: str) -> None:
        key = (name, labels.get("repair", ""))
        self.counts[key] = self.counts.get(key, 0) + value

    def gauge(self, name: str, value: float, **labels: str) -> None: ...

    def observe(self, name: str, value: float, **labels: str) -> None: ...

    def remove_gauge(self, name: str, **labels: str) -> None: ...


def _place(world: World, number: int = 0) -> Placement:
    return world.broker.get_leases(world.leaders[0].epochs.refresh(), [world.sessions[number]])[0].place


def _status(world: World, run_id: RunId) -> RunStatus:
    return world.store.runs.get_run(run_id, None).status


def _reconcile(world: World) -> int:
    """Run both reconciliation passes and return the repair count."""
    leader = world.leaders[0]
    epoch = leader.epochs.refresh()
    leader.services.reconcile.scan(epoch, lambda: True)
    world.advance(2.1)
    return leader.services.reconcile.recheck(epoch)


def _lose(world: World, number: int = 0) -> None:
    """Remove a session from Redis while SQL still marks its runs as enqueued."""
    epoch = world.leaders[0].epochs.refresh()
    world.store.submissions.mark_enqueued(
        [run for run, session in world.accepted.items() if session == world.sessions[number]], epoch
    )
    snapshot = world.redis.snapshot()
    world.broker.cancel(epoch, [world.sessions[number]])
    assert _place(world, number) is Placement.IDLE
    assert snapshot


def test_reconcile_restores_lost_run(make_world: MakeWorld) -> None:
    """A queued run that is missing from Redis must not wait forever."""
    world = make_world()
    run = world.submit(world.sessions[0]).run
    _lose(world)
    assert _reconcile(world) == 1
    assert _place(world) is Placement.READY
    assert world.leaders[0].services.reconcile.recheck(world.leaders[0].epochs.current()) == 0
    world.workers["w1"].claim()
    world.workers["w1"].start()
    assert _status(world, run.id) is RunStatus.RUNNING


def test_transient_mismatch_is_not_repaired(make_world: MakeWorld) -> None:
    """An in-flight enqueue or claim makes a session appear misplaced briefly."""
    world = make_world()
    accepted = world.submit(world.sessions[0])
    _lose(world)
    leader = world.leaders[0]
    epoch = leader.epochs.refresh()
    leader.services.reconcile.scan(epoch, lambda: True)
    world.submit(world.sessions[0])
    world.advance(2.1)
    assert leader.services.reconcile.recheck(epoch) == 0
    assert _place(world) is Placement.READY
    assert _status(world, accepted.run.id) is RunStatus.QUEUED


def test_new_head_run_restarts_mismatch_check(make_world: MakeWorld) -> None:
    world = make_world()
    first = world.submit(world.sessions[0]).run
    world.submit(world.sessions[0])
    _lose(world)
    leader = world.leaders[0]
    epoch = leader.epochs.refresh()
    leader.services.reconcile.scan(epoch, lambda: True)
    world.store.runs.cancel(first.id, None, by="test")
    world.advance(2.1)
    assert leader.services.reconcile.recheck(epoch) == 0
    world.advance(2.1)
    assert leader.services.reconcile.recheck(epoch) == 1


def test_lost_hold_is_restored_and_expires(make_world: MakeWorld) -> None:
    world = make_world()
    world.submit(world.sessions[0])
    world.store.sessions.hold_session(world.sessions[0], None, HoldReason.BACKOFF, until_in=5 * SECOND)
    _lose(world)
    assert _reconcile(world) == 1
    assert _place(world) is Placement.HELD
    world.advance(5.0)
    world.lead(0, "promote_due_runs")
    assert _place(world) is Placement.READY


def test_a_hold_that_sql_ended_does_not_stay_in_redis(make_world: MakeWorld) -> None:
    world = make_world()
    run = world.submit(world.sessions[0]).run
    world.store.submissions.mark_enqueued([run.id], world.leaders[0].epochs.refresh())
    world.store.sessions.hold_session(world.sessions[0], None, HoldReason.PAUSED, until_in=None)
    _reconcile(world)
    assert _place(world) is Placement.HELD
    world.store.sessions.unhold_session(world.sessions[0], None, HoldReason.PAUSED)
    assert _reconcile(world) == 1
    assert _place(world) is Placement.READY


def test_reconcile_restores_lost_lease(make_world: MakeWorld) -> None:
    world = make_world()
    world.submit(world.sessions[0])
    world.workers["w1"].claim()
    world.workers["w1"].start()
    world.submit(world.sessions[0])
    token = world.workers["w1"].entries[world.sessions[0]].claimed.token
    epoch = world.leaders[0].epochs.refresh()
    world.broker.release(epoch, [ReleaseRequest(world.sessions[0], token, ReadyClass.INTERACTIVE)])
    assert _place(world) is Placement.READY
    leader = world.leaders[0]
    leader.services.reconcile.scan(epoch, lambda: True)
    world.advance(2.1)
    world.workers["w1"].mark()
    assert leader.services.reconcile.recheck(epoch) == 1
    assert _place(world) is Placement.LEASED
    assert world.broker.get_leases(epoch, [world.sessions[0]])[0].token == token


def test_reconcile_restores_lost_delayed_run(make_world: MakeWorld) -> None:
    world = make_world()
    run = world.submit(world.sessions[0], delay=4, enqueued=False).run
    world.lead(0, "scan_placements")
    world.lead(0, "promote_due_runs")
    assert world.store.runs.get_run(run.id, None).deferred
    world.advance(4.1)
    world.lead(0, "promote_due_runs")
    assert not world.store.runs.get_run(run.id, None).deferred
    assert _place(world) is Placement.READY


def test_promotion_may_be_repeated_and_interrupted(make_world: MakeWorld) -> None:
    """The due entry stays until SQL clears the deferral and the session is placed."""
    for call in ("promote", "ensure", "undue"):
        world = make_world()
        run = world.submit(world.sessions[0], delay=1).run
        world.advance(1.1)
        for port in (world.leaders[0].store, world.leaders[0].broker):
            port.fails.add(call)
        world.lead(0, "promote_due_runs")
        world.lead(1, "promote_due_runs")
        assert not world.store.runs.get_run(run.id, None).deferred, call
        assert _place(world) is Placement.READY, call
        epoch = world.leaders[0].epochs.refresh()
        assert world.broker.tick(epoch, limit=10).due == (), call


def test_a_promoted_run_does_not_overtake(make_world: MakeWorld) -> None:
    world = make_world()
    delayed = world.submit(world.sessions[0], delay=1).run
    prompt = world.submit(world.sessions[0]).run
    world.advance(1.1)
    world.lead(0, "promote_due_runs")
    world.workers["w1"].claim()
    world.workers["w1"].start()
    assert _status(world, prompt.id) is RunStatus.RUNNING
    assert _status(world, delayed.id) is RunStatus.QUEUED


def test_a_cancelled_delayed_run_leaves_no_entry(make_world: MakeWorld) -> None:
    world = make_world()
    run = world.submit(world.sessions[0], delay=1).run
    world.store.runs.cancel(run.id, None, by="test")
    world.advance(1.1)
    world.lead(0, "promote_due_runs")
    assert world.broker.tick(world.leaders[0].epochs.refresh(), limit=10).due == ()
    assert _status(world, run.id) is RunStatus.CANCELLED


def test_relay_enqueues_run_missed_by_submit(make_world: MakeWorld) -> None:
    world = make_world()
    run = world.submit(world.sessions[0], enqueued=False).run
    world.lead(0, "enqueue_missed_runs")
    assert _place(world) is Placement.IDLE, "the relay leaves entries younger than two seconds to the submitter"
    world.advance(2.1)
    world.lead(0, "enqueue_missed_runs")
    assert _place(world) is Placement.READY
    leader = world.leaders[0]
    assert leader.services.relay(leader.epochs.current()) == 0
    assert _status(world, run.id) is RunStatus.QUEUED


def test_relay_retries_after_backpressure(make_world: MakeWorld) -> None:
    world = make_world()
    world.submit(world.sessions[0], enqueued=False)
    world.advance(2.1)
    leader = world.leaders[0]

    def refuse() -> None:
        raise Backpressure("over maxmemory")

    leader.broker.before["enqueue"] = refuse
    with pytest.raises(Backpressure):
        leader.services.relay(leader.epochs.current())
    assert leader.services.relay(leader.epochs.current()) == 1
    assert _place(world) is Placement.READY


def test_caps_count_claimed_sessions(make_world: MakeWorld) -> None:
    """A claimed session counts towards the cap before its run starts."""
    world = make_world()
    for session in world.sessions:
        world.submit(session)
    world.workers["w1"].claim(want=2)
    counted = RecordingTelemetry()
    caps = RecomputeCaps(world.store, world.broker, counted)
    epoch = world.leaders[0].epochs.refresh()
    workspace = world.store.runs.get_run(next(iter(world.accepted)), None).workspace_id
    assert len(world.broker.list_active_sessions([group_for_workspace(workspace)])[0]) == 2
    assert (caps(epoch), caps(epoch), caps(epoch)) == (0, 0, 0)
    assert len(world.broker.list_active_sessions([group_for_workspace(workspace)])[0]) == 2


def test_stale_cap_entry_is_removed_on_second_pass(make_world: MakeWorld) -> None:
    world = make_world()
    world.submit(world.sessions[0])
    workspace = world.store.runs.get_run(next(iter(world.accepted)), None).workspace_id
    world.redis.client.sadd(f"oah:{{0}}:active:ws:{workspace}", "ses_gone")
    counted = RecordingTelemetry()
    caps = RecomputeCaps(world.store, world.broker, counted)
    epoch = world.leaders[0].epochs.refresh()
    assert caps(epoch) == 0
    assert caps(epoch) == 1
    assert world.broker.list_active_sessions([group_for_workspace(workspace)])[0] == []
    assert counted.counts[("oah_reconcile_repairs_total", "cap")] == 1


def test_caps_of_sql_reach_the_broker(make_world: MakeWorld) -> None:
    world = make_world()
    workspace = world.store.access.list_workspaces()[0]
    world.store.access.update_workspace(workspace.id, {"max_active_runs": 1})
    epoch = world.leaders[0].epochs.refresh()
    RecomputeCaps(world.store, world.broker, RecordingTelemetry())(epoch)
    for session in world.sessions:
        world.submit(session)
    world.workers["w1"].claim(want=3)
    assert len(world.workers["w1"].entries) == 1
    world.broker.set_workspace_limits(epoch, [WorkspaceLimit(workspace.id, 1, None)])


def test_departed_worker_is_logged_and_pruned_only_after_recovery(make_world: MakeWorld, caplog) -> None:
    world = make_world()
    world.submit(world.sessions[0])
    world.workers["w1"].claim()
    world.workers["w1"].start()
    gone = world.workers["w1"].id
    world.redis.client.zadd("oah:{g}:workers", {gone: 1})
    forget = WorkerCleanup(
        world.store.owners, world.store.recovery, world.store.suspects, world.broker, RecordingTelemetry()
    )
    assert world.broker.list_expired_workers() == [gone]
    assert forget() == 0
    world.kill("w1", known_dead=True)
    assert (forget(), forget()) == (1, 0)
    assert world.broker.list_expired_workers() == []
    [line] = [each for each in caplog.records if "was lost with 1 run(s)" in each.getMessage()]
    assert (line.worker, line.requeued, line.failed, line.quarantined) == (gone, 1, 0, 0)
