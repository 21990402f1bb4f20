"""Tests for diagnosing why a run is waiting."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.dispatch.group import ALL, Group, GroupKind, Pause
from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.capacity import Limit, Room
from oah.core.model.fleet.worker import WorkerReport, WorkerState
from oah.core.model.ids import RunId, WorkerId
from oah.core.model.runs.run import RunStatus
from oah.core.model.scaling.pods import NewWorkers
from oah.core.model.sessions.session import HoldReason
from oah.core.model.storage.home import HomeMode, SessionHome
from oah.core.policy.monitoring.wait_reasons import BlockingRun, CapUsage, WaitCode, WaitingRunView, find_wait_reason

LANE = Lane("default", "shell")
NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
LATER = NOON + timedelta(hours=1)
GROUPS = (GroupKind.WORKSPACE, GroupKind.PROFILE, GroupKind.ALL)


def worker(**more: Any) -> WorkerReport:
    """Build a report for a live worker with a free slot."""
    report = WorkerReport(
        id=WorkerId("w.1"),
        name="w",
        host="h",
        pid=1,
        pool="default",
        profiles=("shell",),
        state=WorkerState.IDLE,
        slots=2,
        busy=1,
        parked=0,
        cordoned=False,
        draining=False,
        version="1",
        started_at=NOON,
    )
    return replace(report, **more)


FREE = WaitingRunView(status=RunStatus.QUEUED, lane=LANE, workers=(worker(),))
BUSY = worker(busy=2, state=WorkerState.BUSY)


@pytest.mark.parametrize(
    ("change", "code", "data"),
    [
        ({"status": RunStatus.WAITING_TOOL}, WaitCode.WAITING_INPUT, {}),
        ({"deferred": True, "due_at": NOON}, WaitCode.DELAYED, {"until": NOON}),
        (
            {"deferred": True, "due_at": NOON, "retried": True, "failed_attempts": 2},
            WaitCode.RETRY_BACKOFF,
            {"until": NOON, "failed_attempts": 2},
        ),
        (
            {"holds": {HoldReason.BACKOFF: NOON, HoldReason.PAUSED: None}},
            WaitCode.SESSION_HELD,
            {"reasons": {"backoff": NOON, "paused": None}, "until": None},
        ),
        (
            {"holds": {HoldReason.BACKOFF: NOON, HoldReason.PAUSED: LATER}},
            WaitCode.SESSION_HELD,
            {"reasons": {"backoff": NOON, "paused": LATER}, "until": LATER},
        ),
        (
            {"before": BlockingRun(RunId("r"), RunStatus.RUNNING)},
            WaitCode.BEHIND_RUN,
            {"run_id": "r", "status": RunStatus.RUNNING},
        ),
        (
            {"before": BlockingRun(RunId("r"), RunStatus.WAITING_TOOL), "holds": {HoldReason.BACKOFF: None}},
            WaitCode.BEHIND_RUN,
            {"run_id": "r", "status": RunStatus.WAITING_TOOL},
        ),
        ({"broker_unavailable": True, "workers": ()}, WaitCode.BROKER_AWAY, {}),
        ({"rebuilding": True}, WaitCode.REBUILDING, {}),
        ({"workers": ()}, WaitCode.NO_WORKER, {"lane": "default/shell", "workers": 0, "withdrawn": {}}),
        (
            {"workers": (worker(pool="other"),)},
            WaitCode.NO_WORKER,
            {"lane": "default/shell", "workers": 0, "withdrawn": {}},
        ),
        (
            {"workers": (worker(profiles=("python",)),)},
            WaitCode.NO_WORKER,
            {"lane": "default/shell", "workers": 0, "withdrawn": {}},
        ),
        (
            {"workers": (worker(state=WorkerState.STOPPING),)},
            WaitCode.NO_WORKER,
            {"lane": "default/shell", "workers": 0, "withdrawn": {}},
        ),
        (
            {"workers": (worker(cordoned=True), worker(draining=True))},
            WaitCode.NO_WORKER,
            {"lane": "default/shell", "workers": 2, "withdrawn": {}},
        ),
        ({"caps": (CapUsage(3, 3),)}, WaitCode.WORKSPACE_CAP, {"active": 3, "max_active_runs": 3}),
        ({"caps": (CapUsage(0, 0),)}, WaitCode.WORKSPACE_CAP, {"active": 0, "max_active_runs": 0}),
        ({"caps": (CapUsage(2, 3),)}, WaitCode.DISPATCHING, {}),
        (
            {"caps": (CapUsage(2, 3), CapUsage(4, 4, GroupKind.PROFILE), CapUsage(9, 9, GroupKind.ALL))},
            WaitCode.PROFILE_CAP,
            {"profile": "shell", "active": 4, "max_active_runs": 4},
        ),
        ({"caps": (CapUsage(9, 9, GroupKind.ALL),)}, WaitCode.GLOBAL_CAP, {"active": 9, "max_active_runs": 9}),
        (
            {"pause": Pause(Group(GroupKind.POOL, "default"), "key:1", NOON, "night")},
            WaitCode.PAUSED,
            {"kind": "pool", "name": "default", "by": "key:1", "since": NOON, "reason": "night"},
        ),
        (
            {"workers": (worker(pressure=("memory", "load")), worker(pressure=("disk",)))},
            WaitCode.PRESSURE,
            {"lane": "default/shell", "workers": 2, "resources": ["disk", "load", "memory"]},
        ),
        ({"workers": (worker(pressure=("memory",)), worker())}, WaitCode.DISPATCHING, {}),
        ({"workers": (worker(busy=2, slots_max=8),)}, WaitCode.DISPATCHING, {}),
        (
            {"workers": (worker(slots_max=8, weight=4, weights={"shell": 5}),)},
            WaitCode.NO_FREE_SLOT,
            {"workers": 1, "slots": 8, "suspect": False, "limited_by": []},
        ),
        (
            {"workers": (BUSY, BUSY)},
            WaitCode.NO_FREE_SLOT,
            {"workers": 2, "slots": 4, "suspect": False, "limited_by": []},
        ),
        ({"suspect": True}, WaitCode.DISPATCHING, {}),
        (
            {"suspect": True, "workers": (worker(suspects=1),)},
            WaitCode.NO_FREE_SLOT,
            {"workers": 1, "slots": 2, "suspect": True, "limited_by": ["suspect"]},
        ),
        ({"subagent": True, "workers": (worker(reserved=1),)}, WaitCode.DISPATCHING, {}),
        ({"workers": (worker(limits={"other": Room(0, Limit.MEMORY)}),)}, WaitCode.DISPATCHING, {}),
        ({"leader": False}, WaitCode.NO_LEADER, {}),
        ({}, WaitCode.DISPATCHING, {}),
    ],
)
def test_reasons(change: dict[str, Any], code: WaitCode, data: dict[str, Any]) -> None:
    reason = find_wait_reason(replace(FREE, **change))
    assert reason is not None
    assert (reason.code, dict(reason.data)) == (code, data)
    assert reason.message


@pytest.mark.parametrize(
    ("views", "code"),
    [
        ([{"deferred": True}, {"holds": {HoldReason.PAUSED: None}}, {"workers": ()}], WaitCode.DELAYED),
        (
            [{"holds": {HoldReason.PAUSED: None}}, {"before": BlockingRun(RunId("r"), RunStatus.QUEUED)}],
            WaitCode.SESSION_HELD,
        ),
        ([{"before": BlockingRun(RunId("r"), RunStatus.QUEUED)}, {"workers": ()}], WaitCode.BEHIND_RUN),
        ([{"workers": ()}, {"caps": (CapUsage(1, 1),)}], WaitCode.NO_WORKER),
        ([{"workers": (BUSY,)}, {"caps": (CapUsage(1, 1),)}], WaitCode.WORKSPACE_CAP),
        ([{"workers": (replace(BUSY, pressure=("load",)),)}, {"suspect": True}], WaitCode.PRESSURE),
        ([{"workers": (BUSY,)}, {"leader": False}], WaitCode.NO_FREE_SLOT),
        ([{"pause": Pause(ALL, "key:1", NOON)}, {"broker_unavailable": True}], WaitCode.PAUSED),
        ([{"pause": Pause(ALL, "key:1", NOON)}, {"holds": {HoldReason.PAUSED: None}}], WaitCode.SESSION_HELD),
    ],
)
def test_highest_precedence_reason_is_reported(views: list[dict[str, Any]], code: WaitCode) -> None:
    view = FREE
    for change in views:
        view = replace(view, **change)
    reason = find_wait_reason(view)
    assert reason is not None and reason.code is code


@given(
    st.builds(
        WaitingRunView,
        status=st.sampled_from(RunStatus),
        lane=st.just(LANE),
        deferred=st.booleans(),
        due_at=st.none() | st.just(NOON),
        retried=st.booleans(),
        suspect=st.booleans(),
        holds=st.dictionaries(st.sampled_from(HoldReason), st.none() | st.just(NOON)),
        before=st.none() | st.just(BlockingRun(RunId("r"), RunStatus.RUNNING)),
        pause=st.none() | st.just(Pause(ALL, "key:1", NOON)),
        caps=st.lists(st.builds(CapUsage, st.integers(0, 2), st.integers(0, 2), st.sampled_from(GROUPS)), max_size=3),
        workers=st.lists(st.sampled_from([worker(), BUSY, worker(cordoned=True), worker(pool="x")]), max_size=3),
        broker_unavailable=st.booleans(),
        rebuilding=st.booleans(),
        leader=st.booleans(),
    )
)
def test_reason_exists_exactly_for_waiting_runs(view: WaitingRunView) -> None:
    waits = view.status in (RunStatus.QUEUED, RunStatus.WAITING_TOOL)
    assert (find_wait_reason(view) is not None) == waits


@pytest.mark.parametrize(
    ("state", "limit", "words"),
    [
        ({"limits": {"shell": Room(0, Limit.WAITING)}}, "waiting", "too many runs wait for an answer"),
        ({"limits": {"shell": Room(0, Limit.MEMORY)}}, "memory", "would not fit in memory"),
        ({"reserved": 1}, "reserve", "reserved for subagents"),
        ({"pressure": ("disk",)}, "pressure", "under pressure"),
    ],
)
def test_reason_names_what_keeps_a_slot_idle(state, limit, words):
    reason = find_wait_reason(replace(FREE, workers=(BUSY, worker(**state))))
    assert (reason.code, reason.data["limited_by"]) == (WaitCode.NO_FREE_SLOT, [limit])
    assert "on 1 worker(s)" in reason.message and words in reason.message


def test_memory_pressure_mentions_waiting_runs():
    reason = find_wait_reason(replace(FREE, workers=(worker(pressure=("memory",), waiting=9),)))
    assert reason.code is WaitCode.PRESSURE and "9 waiting run(s)" in reason.message


def test_session_that_is_tied_to_a_host_waits_for_that_hosts_workers() -> None:
    def explain(*workers, mode=HomeMode.LOCAL):
        home = SessionHome(mode=mode, host="old", place="disk", cwd="/w", snapshot="s1")
        return find_wait_reason(replace(FREE, home=home, workers=(worker(storage_id="other"), *workers)))

    assert explain().code is WaitCode.NO_WORKER and "files are on host old" in explain().message
    assert explain(worker(storage_id="disk", cordoned=True)).data["workers"] == 1
    assert explain(replace(BUSY, storage_id="disk")).code is WaitCode.NO_FREE_SLOT
    assert explain(worker(storage_id="disk")).code is WaitCode.DISPATCHING
    assert explain(mode=HomeMode.ARCHIVED).code is WaitCode.DISPATCHING


def test_exhausted_budget_names_its_reset() -> None:
    reason = find_wait_reason(replace(FREE, over_budget_until=NOON))
    assert (reason.code, reason.data) == (WaitCode.BUDGET_EXHAUSTED, {"until": NOON})
    assert NOON.isoformat() in reason.message


@pytest.mark.parametrize("can_start", [True, False])
@pytest.mark.parametrize(("workers", "code"), [((), WaitCode.NO_WORKER), ((BUSY,), WaitCode.NO_FREE_SLOT)])
def test_run_that_waits_for_a_worker_learns_about_the_new_ones(workers, code, can_start) -> None:
    view = replace(FREE, workers=workers)
    plain = find_wait_reason(view)
    reason = find_wait_reason(replace(view, new_workers=NewWorkers(can_start=can_start, reason="Pending")))
    assert reason.code is code
    assert reason.data == {**plain.data, "new_workers": {"can_start": can_start, "reason": "Pending"}}
    assert reason.message.startswith(plain.message) and "Pending" in reason.message
    assert ("cannot" in reason.message) is not can_start


def test_run_with_a_free_slot_is_not_told_about_new_workers() -> None:
    view = replace(FREE, new_workers=NewWorkers(can_start=False, reason="Pending"))
    assert find_wait_reason(view) == find_wait_reason(FREE)


def test_withdrawals_count_only_the_live_workers_of_the_pool() -> None:
    disabled = worker(profiles=(), withdrawn={"shell": "missing"})
    others = (replace(disabled, pool="other"), replace(disabled, state=WorkerState.STOPPING), worker(profiles=()))
    reason = find_wait_reason(replace(FREE, workers=(disabled, disabled, *others)))
    assert reason.data["withdrawn"] == {"missing": 2}
    assert "missing" in reason.message


@pytest.mark.parametrize(
    ("change", "facts"),
    [
        ({"deferred": True, "due_at": NOON}, [NOON.isoformat()]),
        ({"holds": {HoldReason.BACKOFF: NOON, HoldReason.PAUSED: None}}, [NOON.isoformat(), "backoff", "paused"]),
        ({"workers": (worker(cordoned=True),)}, ["default/shell", "cordoned"]),
        ({"pause": Pause(Group(GroupKind.PROFILE, "shell"), by="ops", at=NOON, reason="audit")}, ["shell", "audit"]),
    ],
)
def test_message_has_the_facts_of_the_wait(change, facts) -> None:
    message = find_wait_reason(replace(FREE, **change)).message
    assert [fact for fact in facts if fact not in message] == []


@pytest.mark.parametrize(("warm_worker", "code"), [("w.1", WaitCode.NO_FREE_SLOT), ("w.2", WaitCode.DISPATCHING)])
def test_warm_session_waits_for_its_own_worker(warm_worker, code):
    reason = find_wait_reason(replace(FREE, workers=(BUSY, worker(id="w.2")), warm_worker=warm_worker))
    assert (reason.code, "on w.1" in reason.message) == (code, code is WaitCode.NO_FREE_SLOT)
