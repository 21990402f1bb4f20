"""Test broker state after the controller expires runs and steps."""

from datetime import UTC, datetime, timedelta

from oah.core.model.ids import SessionId
from oah.core.model.runs.run import RunStatus
from oah.core.model.sessions.session import Placement
from oah.ports.store.runs.steps import NewStep, RunCaller, StepKind
from tests.model.world import World
from tests.support import eventually
from tests.support.harnesses.worlds import MakeWorld

GONE = datetime(2020, 1, 1, tzinfo=UTC)


def place(world: World, session: SessionId) -> Placement:
    return world.broker.get_leases(world.leaders[0].epochs.refresh(), [session])[0].place


def test_a_session_whose_last_run_expired_is_idle_and_takes_the_next(make_world: MakeWorld) -> None:
    world = make_world()
    session = world.sessions[0]
    run = world.submit(session, deadline_at=GONE).run
    assert place(world, session) is Placement.READY
    world.lead(0, "time_out_runs")
    assert world.store.runs.get_run(run.id, None).status is RunStatus.TIMED_OUT
    assert place(world, session) is Placement.IDLE
    world.submit(session)
    assert place(world, session) is Placement.READY
    world.check()


def test_next_run_starts_after_expired_run(make_world: MakeWorld) -> None:
    world = make_world()
    session = world.sessions[0]
    world.submit(session, deadline_at=GONE)
    behind = world.submit(session).run
    world.lead(0, "time_out_runs")
    assert place(world, session) is Placement.READY
    world.workers["w1"].claim()
    world.workers["w1"].start()
    assert world.store.runs.get_run(behind.id, None).status is RunStatus.RUNNING
    world.check()


def test_expired_delayed_run_is_not_promoted(make_world: MakeWorld) -> None:
    world = make_world()
    session = world.sessions[0]
    run = world.submit(session, delay=3600, deadline_at=GONE).run
    world.lead(0, "time_out_runs")
    assert world.store.runs.get_run(run.id, None).status is RunStatus.TIMED_OUT
    world.advance(3700)
    world.lead(0)
    world.lead(0, "promote_due_runs")
    assert place(world, session) is Placement.IDLE
    world.check()


def test_session_keeps_lease_when_queued_run_expires(make_world: MakeWorld) -> None:
    world = make_world()
    session = world.sessions[0]
    world.submit(session)
    world.workers["w1"].claim()
    world.workers["w1"].start()
    world.submit(session, deadline_at=GONE)
    world.lead(0, "time_out_runs")
    assert place(world, session) is Placement.LEASED
    world.check()


def test_run_expires_in_sql_after_redis_flush(make_world: MakeWorld) -> None:
    world = make_world()
    session = world.sessions[0]
    run = world.submit(session, deadline_at=GONE).run
    world.flush()
    world.lead(0, "time_out_runs")
    assert world.store.runs.get_run(run.id, None).status is RunStatus.TIMED_OUT
    for _ in range(3):
        world.lead(0)
        world.advance(10)
    assert place(world, session) is Placement.IDLE
    world.check()


def test_overdue_step_sets_stop_reason(make_world: MakeWorld) -> None:
    world = make_world()
    session = world.sessions[0]
    run = world.submit(session).run
    world.workers["w1"].claim()
    world.workers["w1"].start()
    inside = RunCaller(run.id, by="agent")
    world.store.steps.begin_step(inside, NewStep(StepKind.MODEL, "call", timeout=timedelta(milliseconds=1)))

    def marked() -> bool:
        world.lead(0, "time_out_runs")
        return world.store.runs.get_run(run.id, None).stop_reason is not None

    eventually(marked)
    world.check()
