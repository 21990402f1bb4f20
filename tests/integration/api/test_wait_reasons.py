"""Test workspace recovery settings, wait reasons and diagnosis over HTTP."""

import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest

from oah.core.model.fleet.capacity import Crowding, Limit, Room
from oah.core.model.ids import SessionId, WorkspaceId
from oah.core.model.scaling.pods import Losses, LostPod, NewWorkers, Obstacle
from oah.core.model.sessions.session import HoldReason
from oah.core.policy.scaling import lost_pods, pod_start
from oah.ports.store.fleet.scaling import NewDecision, ScaleOutcome
from oah.services.monitoring.problems import list_problems
from tests.support import eventually
from tests.support.harnesses.run_requests import new_session, problem, submit


def backdate_runs(api):
    """Let each run have waited for two minutes."""
    with closing(sqlite3.connect(api.store_url.removeprefix("sqlite:///"))) as connection, connection:
        connection.execute("UPDATE runs SET created_at = created_at - 120e6, queued_at = queued_at - 120e6")


def test_workspace_recovery_settings_can_be_set_and_cleared(api):
    with api.http() as http:
        made = http.post("/v1/workspaces", json={"name": "w", "recovery_strategy": "fail", "recovery_max_attempts": 0})
        assert made.status_code == 201, made.text
        assert (made.json()["recovery_strategy"], made.json()["recovery_max_attempts"]) == ("fail", 0)
        changed = http.patch("/v1/workspaces/w", json={"recovery_strategy": "requeue_all"}).json()
        assert (changed["recovery_strategy"], changed["recovery_max_attempts"]) == ("requeue_all", 0)
        none = {"recovery_strategy": None, "recovery_max_attempts": None}
        back = http.patch("/v1/workspaces/w", json=none).json()
        assert {name: back[name] for name in none} == none
        assert http.get("/v1/workspaces/w").json()["recovery_strategy"] is None
        for wrong in ({"recovery_strategy": "pray"}, {"recovery_max_attempts": -1}, {"recovery_max_attempts": 10**6}):
            assert http.patch("/v1/workspaces/w", json=wrong).status_code in (400, 422), wrong


def test_run_list_fetches_wait_reasons_in_one_batch(api):
    with api.http() as http:
        session = new_session(http)["id"]
        first, second = (submit(http, session).json()["id"] for _ in range(2))
        for _ in range(5):
            submit(http, new_session(http)["id"])
        listed = http.get("/v1/runs").json()["items"]
        reasons = {one["id"]: one["wait_reason"] for one in listed}
        assert len(reasons) == 7
        assert reasons[second]["code"] == "behind_run"
        assert reasons[second]["run_id"] == first
        assert {reason["code"] for name, reason in reasons.items() if name != second} == {"no_worker"}
        eventually(lambda: sum(lane.sessions for lane in api.broker.queue_stats().ready) == 6)
        api.broker.calls.clear()
        http.get("/v1/runs")
        calls = [name for name in api.broker.calls if not name.endswith("_hints")]  # Background threads poll for hints.
        assert sorted(calls) == ["check", "leader", "list_recent_workers", "read_epoch"]
        api.broker.off()
        listed = http.get("/v1/runs").json()["items"]
        assert {one["wait_reason"]["code"] for one in listed} == {"behind_run", "broker_away"}


def test_diagnosis_is_scoped_to_workspace(api):
    with api.http() as http:
        session = new_session(http)["id"]
        run_id = submit(http, session).json()["id"]
        found = http.get("/v1/diagnosis", params={"waiting_seconds": 0}).json()
        [waiting] = found["waiting"]
        assert (waiting["run_id"], waiting["session_id"]) == (run_id, session)
        assert waiting["wait_reason"]["code"] == "no_worker"
        assert found["waiting_reasons"] == {"no_worker": 1}
        assert http.get("/v1/diagnosis").json()["waiting"] == []
        problem(http.get("/v1/diagnosis", params={"waiting_seconds": -1}), 422, "invalid_request")
    with api.http("foreigner") as http:
        found = http.get("/v1/diagnosis", params={"waiting_seconds": 0}).json()
        assert (found["waiting"], found["unserved_lanes"], found["unplaced"]) == ([], [], [])


def test_operator_can_clear_unkillable_hold(api):
    with api.http("operator") as http, api.http("runner") as runner:
        session = new_session(http)["id"]
        api.store.sessions.hold_session(SessionId(session), None, HoldReason.UNKILLABLE, until_in=None)
        problem(runner.post(f"/v1/sessions/{session}/resume", params={"unkillable": "true"}), 403, "forbidden")
        found = http.get("/v1/diagnosis").json()
        assert [one["session_id"] for one in found["unkillable"]] == [session]
        assert http.post(f"/v1/sessions/{session}/resume").json()["holds"]
        assert http.post(f"/v1/sessions/{session}/resume", params={"unkillable": "true"}).json()["holds"] == []
        assert http.get("/v1/diagnosis").json()["unkillable"] == []


def test_paused_pool_without_workers_is_no_problem(api):
    def lacks_workers():
        problems = list_problems(api.store, api.broker, None, lease=timedelta(seconds=30), features=())
        return "no_workers" in {each.kind for each in problems}

    with api.http() as http:
        submit(http, new_session(http)["id"])
        eventually(lacks_workers)
        assert http.post("/v1/pauses", json={"kind": "pool", "name": "default"}).is_success
        eventually(lambda: not lacks_workers())


@pytest.mark.parametrize(
    ("state", "command"),
    [("plain", "worker run"), ("starting", "controller decisions"), ("lost", "controller decisions")],
)
def test_scaled_pool_that_lacks_pods_is_not_told_to_start_a_worker_by_hand(api, state, command):
    losses = Losses((LostPod("w-0", "a", "", Obstacle.NODE_SILENT),), "oah", fill_maximum=True)
    detail = {
        "plain": {},
        "starting": pod_start.write_detail({}, NewWorkers(can_start=True, reason="Pending")),
        "lost": lost_pods.write_detail({}, losses, datetime.fromtimestamp(api.store.now(), UTC)),
    }[state]
    fields = {
        "pool": "default",
        "target": "kubernetes",
        "holder": "one",
        "current": 0,
        "desired": 1,
        "reason": "bounds",
    }
    api.store.scaling.add_decision(NewDecision(id="scl_1", outcome=ScaleOutcome.SCALED, detail=detail, **fields))
    with api.http() as http:
        submit(http, new_session(http)["id"])
    backdate_runs(api)

    def find():
        problems = list_problems(api.store, api.broker, None, lease=timedelta(seconds=30), features=())
        return [each.commands for each in problems if each.kind == "no_workers"]

    assert eventually(find) == [(f"oah {command} --pool default",)]


def test_only_the_workspace_with_the_waiting_runs_lacks_room_and_is_named(api):
    crowding = Crowding({WorkspaceId("default"): 26}, other_limits={})
    api.report_worker(slots=3, busy=0, waiting=26, limits={"shell": Room(0, Limit.WAITING)}, crowding=crowding)
    heavy, steady = api.client("runner"), api.client("foreigner")
    held, free = (each.submit(each.create_session("shell"), "true")["id"] for each in (heavy, steady))
    assert heavy.run(held)["wait_reason"]["limited_by"] == ["waiting"]
    assert steady.run(free)["wait_reason"]["code"] == "no_leader"
    backdate_runs(api)
    problems = list_problems(api.store, api.broker, None, lease=timedelta(seconds=30), features=())
    [found] = [each for each in problems if each.kind == "long_waits"]
    assert (found.cause, found.culprit, found.workspace, found.runs) == ("waiting_runs", "default", "default", 1)
    assert "workspace default has 26 run(s)" in found.summary
