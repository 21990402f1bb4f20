"""Test diagnosis of stalled work in services, API documents and metrics."""

from datetime import timedelta
from typing import Any

import pytest

from oah.adapters.prometheus.telemetry import PrometheusTelemetry
from oah.api.queue_stats import DispatchStateReader
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.dispatch.lane import Lane
from oah.core.model.runs.run import RunStatus
from oah.core.model.sessions.session import HoldReason
from oah.services.monitoring.gauges import QueueGauges
from oah.services.monitoring.wait_reasons import diagnose, get_wait_reasons, serialize_diagnosis
from tests.model.world import LEASE, SECOND, World
from tests.support.harnesses.worlds import MakeWorld

SERVED = Lane("default", "shell")


def _diagnosis(world: World, **more: Any) -> dict[str, Any]:
    return serialize_diagnosis(
        diagnose(world.store.wait_reasons, world.store.recovery, world.broker, None, lease=LEASE, **more)
    )


@pytest.fixture
def world(make_world: MakeWorld) -> World:
    made = make_world(sessions=2)
    made.broker.acquire_leadership("somebody", lease=timedelta(minutes=5))
    return made


def test_idle_deployment_has_no_findings(world: World) -> None:
    document = _diagnosis(world)
    lists = ("silent", "unheeded", "unkillable", "undelivered", "waiting", "unplaced", "unserved_lanes", "truncated")
    assert {name: document[name] for name in lists} == {name: [] for name in lists}
    assert (document["leader"], document["broker_away"], document["waiting_reasons"]) == (True, False, {})


def test_long_waiting_runs_have_reasons(world: World) -> None:
    lone, behind = (world.submit(world.sessions[0]).run for _ in range(2))
    paused = world.submit(world.sessions[1]).run
    world.store.sessions.hold_session(world.sessions[1], None, HoldReason.PAUSED, until_in=None)
    world.advance(100)
    document = _diagnosis(world)
    codes = {each["run_id"]: each["wait_reason"]["code"] for each in document["waiting"]}
    assert codes == {lone.id: "no_worker", behind.id: "behind_run", paused.id: "session_held"}
    assert document["waiting_reasons"] == {"no_worker": 1, "behind_run": 1, "session_held": 1}
    assert document["oldest_waiting_seconds"] >= 99
    assert document["unserved_lanes"] == [{"lane": str(SERVED), "sessions": 2, "withdrawn": {}}]
    assert document["unplaced"] == []
    assert _diagnosis(world, waiting_for=timedelta(hours=1))["waiting"] == []
    assert _diagnosis(world, limit=1)["truncated"] == ["waiting"]


def test_sessions_missing_from_broker_are_reported(world: World) -> None:
    run = world.submit(world.sessions[0], enqueued=False).run
    world.advance(100)
    assert _diagnosis(world)["unplaced"] == [run.session_id]
    world.lead(0, "enqueue_missed_runs")
    assert _diagnosis(world)["unplaced"] == []


def test_dead_owner_and_ignored_cancel_are_reported(world: World) -> None:
    run = world.submit(world.sessions[0]).run
    world.workers["w1"].claim()
    world.workers["w1"].start()
    worker_id = world.workers["w1"].id
    world.store.runs.cancel(run.id, None, by="somebody")
    world.workers["w1"].entries.clear()
    world.sql.execute(_long_ago(world))
    world.advance(LEASE / SECOND + 1)
    document = _diagnosis(world)
    for name in ("silent", "unheeded"):
        assert [(each["run_id"], each["worker_id"]) for each in document[name]] == [(run.id, worker_id)], name
    world.lead(0, "recover_expired_leases")
    document = _diagnosis(world)
    assert (document["silent"], document["unheeded"]) == ([], [])
    assert world.store.runs.get_run(run.id, None).status is RunStatus.CANCELLED


def _long_ago(world: World) -> str:
    sqlite = "Sqlite" in type(world.sql).__name__
    hour = "3600000000" if sqlite else "interval '1 hour'"
    return f"UPDATE runs SET cancel_requested_at = cancel_requested_at - {hour}"


def test_diagnosis_uses_sql_during_broker_outage(world: World) -> None:
    run = world.submit(world.sessions[0]).run
    world.advance(100)
    leader = world.leaders[0]
    leader.broker.fails.add("read_epoch")
    document = serialize_diagnosis(
        diagnose(leader.store.wait_reasons, leader.store.recovery, leader.broker, None, lease=LEASE)
    )  # type: ignore[arg-type]
    assert (document["broker_away"], document["waiting_reasons"]) == (True, {"broker_away": 1})
    leader.broker.fails.add("read_epoch")
    reasons = get_wait_reasons(leader.store.wait_reasons, leader.store.steps, DispatchStateReader(leader.broker), [run])  # type: ignore[arg-type]
    assert reasons[run.id].code == "broker_away"


def test_wait_reason_is_rebuilding_after_flush(world: World) -> None:
    run = world.submit(world.sessions[0]).run
    world.flush()
    assert (
        get_wait_reasons(world.store.wait_reasons, world.store.steps, DispatchStateReader(world.broker), [run])[
            run.id
        ].code
        == "rebuilding"
    )
    world.lead(0, "check_epoch")
    assert (
        get_wait_reasons(world.store.wait_reasons, world.store.steps, DispatchStateReader(world.broker), [run])[
            run.id
        ].code
        == "no_worker"
    )


def test_a_workspace_at_its_cap(world: World) -> None:
    world.store.access.update_workspace(DEFAULT_WORKSPACE, {"max_active_runs": 1})
    for session in world.sessions:
        world.submit(session)
    world.workers["w1"].claim(want=1)
    world.workers["w1"].start()
    [waiting] = [
        run for run in (world.store.runs.get_run(name, None) for name in world.accepted) if run.status == "queued"
    ]
    assert (
        get_wait_reasons(world.store.wait_reasons, world.store.steps, DispatchStateReader(world.broker), [waiting])[
            waiting.id
        ].code
        == "no_worker"
    )
    facts = world.store.wait_reasons.get_wait_details([waiting.id])[waiting.id]
    assert [(cap.active, cap.limit) for cap in facts.caps] == [(1, 1)]


def test_leader_exports_diagnosis_metrics(world: World) -> None:
    telemetry = PrometheusTelemetry(process="test", version="0")
    measure = QueueGauges(world.store, world.broker, telemetry, LEASE, world.clock)
    for session in world.sessions:
        world.submit(session)
    world.store.sessions.hold_session(world.sessions[1], None, HoldReason.UNKILLABLE, until_in=None)
    world.advance(100)
    measure()
    text = telemetry.exposition()[0].decode()
    for line in (
        "oah_unkillable_sessions 1.0",
        "oah_cancels_unheeded 0.0",
        'oah_long_waiting_runs{reason="no_worker"} 1.0',
        'oah_long_waiting_runs{reason="session_held"} 1.0',
        'oah_long_waiting_runs{reason="behind_run"} 0.0',
        'oah_lane_without_worker_sessions{lane="default/shell"} 2.0',
        "oah_sessions_without_place 0.0",
    ):
        assert line in text, f"{line}\n{text}"
    assert "oah_oldest_waiting_age_seconds 10" in text
    world.workers["w1"].claim()
    measure()
    assert 'oah_lane_without_worker_sessions{lane="default/shell"}' not in telemetry.exposition()[0].decode()
    measure.clear()
    assert "oah_unkillable_sessions 1.0" not in telemetry.exposition()[0].decode()
