"""Test wait reasons and the diagnosis of stuck runs on every database."""

from datetime import timedelta

import pytest
from sqlalchemy import event
from sqlalchemy.engine import Engine

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import EpochId, RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import RunStatus
from oah.core.model.sessions.session import HoldReason
from oah.core.policy.monitoring.wait_reasons import BlockingRun, CapUsage
from oah.ports.store.monitoring.wait_reasons import Diagnosis
from tests.support.harnesses.store_driver import EPOCH, StoreDriver

SECOND = timedelta(seconds=1)
S1, S2 = SessionId("s1"), SessionId("s2")


def test_wait_details_name_preceding_run(store_driver: StoreDriver) -> None:
    first, second, third = (store_driver.submit().id for _ in range(3))
    later = store_driver.submit(delay=timedelta(hours=1)).id
    assert store_driver.store.wait_reasons.get_wait_details([]) == {}
    waits = store_driver.store.wait_reasons.get_wait_details([first, second, third, later, RunId("nowhere")])
    assert [waits[run].before for run in (first, second, third)] == [
        None,
        BlockingRun(first, RunStatus.QUEUED),
        BlockingRun(second, RunStatus.QUEUED),
    ]
    assert (waits[later].deferred, waits[later].due_at is not None) == (True, True)
    assert {each.lane for each in waits.values()} == {Lane("default", "shell")}
    store_driver.start()
    waits = store_driver.store.wait_reasons.get_wait_details([first, second, third])
    assert first not in waits
    assert waits[second].before == BlockingRun(first, RunStatus.RUNNING)
    assert waits[third].before == BlockingRun(second, RunStatus.QUEUED)


def test_holds_caps_and_recoveries(store_driver: StoreDriver) -> None:
    ws = WorkspaceId("ws_2")
    store_driver.store.access.create_workspace(ws, "two", weight=1, max_active_runs=2, max_queued_runs=None)
    for name in ("s2", "s3", "s4"):
        store_driver.session(name, workspace=ws)
        store_driver.submit(name, f"{name}-run", workspace_id=ws)
    store_driver.start("s2")
    store_driver.store.sessions.hold_session(SessionId("s4"), None, HoldReason.PAUSED, until_in=None)
    waits = store_driver.store.wait_reasons.get_wait_details(
        [RunId("s3-run"), RunId("s4-run"), store_driver.submit().id]
    )
    assert [each.caps for each in waits.values()].count((CapUsage(1, 2),)) == 2
    assert waits[RunId("s4-run")].holds == {HoldReason.PAUSED: None}
    store_driver.behind.query("UPDATE runs SET status = 'waiting_tool' WHERE id = 's2-run'")
    assert store_driver.store.wait_reasons.get_wait_details([RunId("s3-run")])[RunId("s3-run")].caps == (
        CapUsage(0, 2),
    ), "a waiting run holds no slot"
    store_driver.behind.query("UPDATE runs SET status = 'running' WHERE id = 's2-run'")
    store_driver.recover(store_driver.owner("s2"), suspect=True)
    assert store_driver.store.wait_reasons.get_wait_details([RunId("s2-run")])[RunId("s2-run")].suspect


def test_a_page_costs_three_statements(store_driver: StoreDriver) -> None:
    runs = []
    for number in range(30):
        store_driver.session(f"p{number}")
        runs += [store_driver.submit(f"p{number}").id for _ in range(2)]
    queried: list[str] = []

    def count(connection: object, cursor: object, statement: str, *rest: object) -> None:
        if statement.lstrip().upper().startswith("SELECT"):
            queried.append(statement)

    event.listen(Engine, "before_cursor_execute", count)
    try:
        assert len(store_driver.store.wait_reasons.get_wait_details(runs)) == 60
    finally:
        event.remove(Engine, "before_cursor_execute", count)
    assert len(queried) <= 3, queried


def _diagnose(store_driver: StoreDriver, *, limit: int = 10, workspace: str | None = None) -> Diagnosis:
    return store_driver.store.wait_reasons.find_stuck(
        None if workspace is None else WorkspaceId(workspace),
        lease=30 * SECOND,
        unheeded_for=50 * SECOND,
        waiting_for=60 * SECOND,
        limit=limit,
    )


def _age(store_driver: StoreDriver, column: str, run: str, by: timedelta) -> None:
    change = by // timedelta(microseconds=1) if store_driver.url.startswith("sqlite") else by
    store_driver.behind.query(f"UPDATE runs SET {column} = {column} - ? WHERE id = ?", change, run)


def test_diagnosis_ignores_recent_activity(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.start()
    store_driver.store.runs.cancel(RunId("a"), None, by="somebody")
    store_driver.submit(run_id="b")
    assert _diagnose(store_driver) == Diagnosis()


def test_diagnosis_reports_stale_owners_and_ignored_cancels(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.start()
    store_driver.behind.age_owner("s1", 40 * SECOND)
    [silent] = _diagnose(store_driver).silent
    assert (silent.session_id, silent.run_id, silent.worker_id) == (S1, "a", "w.1")
    assert 40 * SECOND <= silent.age < 60 * SECOND
    store_driver.store.runs.cancel(RunId("a"), None, by="somebody")
    _age(store_driver, "cancel_requested_at", "a", 51 * SECOND)
    [unheeded] = _diagnose(store_driver).unheeded
    assert (unheeded.session_id, unheeded.run_id, unheeded.worker_id) == (S1, "a", "w.1")


def test_diagnosis_reports_unkillable_sessions(store_driver: StoreDriver) -> None:
    store_driver.session("s2")
    store_driver.store.sessions.hold_session(S1, None, HoldReason.PAUSED, until_in=None)
    store_driver.store.sessions.hold_session(S2, None, HoldReason.PAUSED, until_in=SECOND)
    assert _diagnose(store_driver).unkillable == ()
    store_driver.store.sessions.hold_session(S2, None, HoldReason.UNKILLABLE, until_in=None)
    [stuck] = _diagnose(store_driver).unkillable
    assert (stuck.session_id, stuck.run_id) == (S2, None)


@pytest.mark.parametrize("enqueued", [False, True])
def test_long_waits_are_listed_oldest_first_and_truncated(store_driver: StoreDriver, *, enqueued: bool) -> None:
    store_driver.store.recovery.mint_epoch(EpochId(EPOCH), over=None)
    for number, name in enumerate(("a", "b", "c", "d")):
        store_driver.session(f"of-{name}")
        store_driver.submit(f"of-{name}", name, delay=timedelta(hours=1) if name == "d" else None)
        for column in ("queued_at", "created_at"):
            _age(store_driver, column, name, timedelta(seconds=100 + number))
    if enqueued:
        store_driver.store.submissions.mark_enqueued([RunId("a"), RunId("c")], EPOCH)
    limited = _diagnose(store_driver, limit=2)
    assert [each.run_id for each in limited.waiting] == ["c", "b"]
    assert limited.truncated == {"waiting"}
    assert _diagnose(store_driver).truncated == frozenset()


def test_diagnosis_is_scoped_to_workspace(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    for column in ("queued_at", "created_at"):
        _age(store_driver, column, "a", 100 * SECOND)
    store_driver.store.sessions.hold_session(S1, None, HoldReason.UNKILLABLE, until_in=None)
    store_driver.store.access.create_workspace(
        WorkspaceId("ws_2"), "two", weight=1, max_active_runs=None, max_queued_runs=None
    )
    assert _diagnose(store_driver, workspace="ws_2") == Diagnosis()
    in_workspace = _diagnose(store_driver, workspace="default")
    assert (len(in_workspace.waiting), len(in_workspace.unkillable)) == (1, 1)
