"""Test reading and updating workspaces, keys, sessions, runs and events."""

from datetime import UTC, datetime, timedelta

import pytest

from oah.core.model.access.workspace import Scope
from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.drain import AtDeadline, DrainOptions, parse_drain_options
from oah.core.model.ids import KeyId, RunId, SessionId, WorkerId, WorkspaceId
from oah.core.model.runs.run import RecoveryState, RunClass, RunStatus
from oah.core.model.sessions.session import HoldReason, Session, SessionState
from oah.errors import Conflict, InvalidRequest, NotFound
from oah.ports.store.protocol import CancelResult, CommandKind, RecoveryAction, RunFilter
from tests.support.harnesses.store_driver import StoreDriver, fence_of

S1, DEFAULT, OTHER = SessionId("s1"), WorkspaceId("default"), WorkspaceId("other")


def workspace(store_driver: StoreDriver, name: str = "other") -> WorkspaceId:
    made = store_driver.store.access.create_workspace(
        WorkspaceId(name), name, weight=2, max_active_runs=3, max_queued_runs=None
    )
    return made.id


def test_create_and_get_workspace(store_driver: StoreDriver) -> None:
    assert [w.id for w in store_driver.store.access.list_workspaces()] == ["default"]
    made = store_driver.store.access.create_workspace(
        WorkspaceId("ws_1"), "blue", weight=2, max_active_runs=3, max_queued_runs=None
    )
    assert (made.name, made.weight, made.max_active_runs, made.max_queued_runs) == ("blue", 2, 3, None)
    assert store_driver.store.access.get_workspace("blue") == store_driver.store.access.get_workspace("ws_1") == made
    with pytest.raises(NotFound):
        store_driver.store.access.get_workspace("red")
    for wid, name in (("ws_1", "x"), ("x", "blue"), ("blue", "x"), ("x", "ws_1")):
        with pytest.raises(Conflict):
            store_driver.store.access.create_workspace(
                WorkspaceId(wid), name, weight=1, max_active_runs=None, max_queued_runs=None
            )


def test_update_workspace(store_driver: StoreDriver) -> None:
    workspace(store_driver)
    changed = store_driver.store.access.update_workspace("other", {"name": "new", "weight": 7, "max_active_runs": None})
    assert (changed.name, changed.weight, changed.max_active_runs) == ("new", 7, None)
    assert store_driver.store.access.update_workspace("new", {}) == changed
    with pytest.raises(Conflict):
        store_driver.store.access.update_workspace("new", {"name": "default"})
    with pytest.raises(InvalidRequest):
        store_driver.store.access.update_workspace("new", {"id": "x"})
    with pytest.raises(InvalidRequest):
        store_driver.store.access.update_workspace("new", {"name": "nul\0"})


def test_keys_are_found_by_their_digest_only(store_driver: StoreDriver) -> None:
    scopes = frozenset({Scope.READ, Scope.RUN})
    ends = datetime(2031, 1, 1, 12, tzinfo=UTC)
    key = store_driver.store.access.create_key(
        KeyId("k1"), "d" * 64, name="ci", workspace_id=DEFAULT, scopes=scopes, expires_at=ends
    )
    admin = store_driver.store.access.create_key(
        KeyId("k2"), "e" * 64, name="root", workspace_id=None, scopes=frozenset({Scope.ADMIN}), expires_at=None
    )
    assert (key.scopes, key.expires_at, key.revoked_at, key.workspace_id) == (scopes, ends, None, "default")
    assert store_driver.store.access.get_key_by_digest("d" * 64) == key
    assert store_driver.store.access.get_key_by_digest("f" * 64) is None
    digests = ["d" * 64, "e" * 64, "f" * 64]
    assert store_driver.store.access.get_keys_by_digest(digests) == {"d" * 64: key, "e" * 64: admin}
    assert store_driver.store.access.get_keys_by_digest([]) == {}
    assert store_driver.store.access.list_keys(None) == [key, admin]
    assert store_driver.store.access.list_keys(DEFAULT) == [key]
    with pytest.raises(Conflict):
        store_driver.store.access.create_key(
            KeyId("k3"), "d" * 64, name="", workspace_id=None, scopes=scopes, expires_at=None
        )
    with pytest.raises(NotFound):
        store_driver.store.access.create_key(
            KeyId("k3"), "a" * 64, name="", workspace_id=WorkspaceId("no"), scopes=scopes, expires_at=None
        )
    revoked = store_driver.store.access.revoke_key(KeyId("k1"))
    assert revoked.revoked_at is not None
    assert (
        store_driver.store.access.revoke_key(KeyId("k1"))
        == revoked
        == store_driver.store.access.get_key_by_digest("d" * 64)
    )
    with pytest.raises(NotFound):
        store_driver.store.access.revoke_key(KeyId("none"))


def test_session_round_trips(store_driver: StoreDriver) -> None:
    given = Session(
        SessionId("s2"),
        DEFAULT,
        Lane("gpu", "python"),
        SessionState.OPEN,
        datetime.now(UTC),
        session_ref="ref",
        cwd="/tmp/ü",
        env={"A": "1"},
        title="a title",
        labels={"team": "blue"},
        metadata={"x": [1, None, {"y": 2.5}]},
    )
    kept = store_driver.store.sessions.create_session(given)
    assert (
        kept
        == store_driver.store.sessions.get_session(given.id, DEFAULT)
        == store_driver.store.sessions.get_session(given.id, None)
    )
    for name in ("lane", "session_ref", "cwd", "env", "title", "labels", "metadata", "state"):
        assert getattr(kept, name) == getattr(given, name)
    with pytest.raises(Conflict):
        store_driver.store.sessions.create_session(given)
    with pytest.raises(NotFound):
        store_driver.session("s3", workspace=WorkspaceId("nowhere"))


def test_workspaces_are_isolated(store_driver: StoreDriver) -> None:
    workspace(store_driver)
    store_driver.submit(run_id="a")
    store, run = store_driver.store, RunId("a")
    for call in (
        lambda: store.sessions.get_session(S1, OTHER),
        lambda: store.sessions.update_session(S1, OTHER, {"title": "x"}),
        lambda: store.sessions.close_session(S1, OTHER),
        lambda: store.sessions.hold_session(S1, OTHER, HoldReason.PAUSED, until_in=None),
        lambda: store.sessions.unhold_session(S1, OTHER, HoldReason.PAUSED),
        lambda: store.runs.get_run(run, OTHER),
        lambda: store.runs.cancel(run, OTHER, by="x"),
        lambda: store.requeues.requeue(run, OTHER, by="x"),
        lambda: store.runs.annotate_run(run, OTHER, "x"),
        lambda: store.sessions.get_session(SessionId("no"), None),
        lambda: store.runs.get_run(RunId("no"), None),
    ):
        with pytest.raises(NotFound):
            call()
    assert store.sessions.list_sessions(OTHER).items == () == store.runs.list_runs(RunFilter(workspace_id=OTHER)).items
    store_driver.audit()


def test_update_session(store_driver: StoreDriver) -> None:
    changed = store_driver.store.sessions.update_session(
        S1, DEFAULT, {"title": "t", "labels": {"a": "b"}, "session_ref": "r"}
    )
    assert (changed.title, changed.labels, changed.session_ref) == ("t", {"a": "b"}, "r")
    assert store_driver.store.sessions.update_session(S1, None, {"title": None}).title is None
    for bad in ({"state": "closed"}, {"title": "\0"}, {"metadata": {"x": "\ud800"}}):
        with pytest.raises(InvalidRequest):
            store_driver.store.sessions.update_session(S1, None, bad)


def test_listings_page_newest_first(store_driver: StoreDriver) -> None:
    workspace(store_driver)
    for n in range(5):
        store_driver.session(f"t{n}", workspace=OTHER)
        store_driver.submit(f"t{n}", f"t{n}-a", workspace_id=OTHER)
    seen, cursor = [], None
    while True:
        page = store_driver.store.sessions.list_sessions(OTHER, cursor=cursor, limit=2)
        seen += [session.id for session in page.items]
        if (cursor := page.next_cursor) is None:
            break
    assert seen == ["t4", "t3", "t2", "t1", "t0"]
    first = store_driver.store.runs.list_runs(RunFilter(workspace_id=OTHER, limit=4))
    rest = store_driver.store.runs.list_runs(RunFilter(workspace_id=OTHER, limit=4, cursor=first.next_cursor))
    assert [run.id for run in (*first.items, *rest.items)] == [f"t{n}-a" for n in (4, 3, 2, 1, 0)]
    assert rest.next_cursor is None
    store_driver.store.sessions.close_session(SessionId("s1"), None)
    assert [s.id for s in store_driver.store.sessions.list_sessions(None, state=SessionState.CLOSED).items] == ["s1"]
    for bad in ("!", "abc", "ü"):
        with pytest.raises(InvalidRequest):
            store_driver.store.sessions.list_sessions(None, cursor=bad)
    with pytest.raises(InvalidRequest):
        store_driver.store.runs.list_runs(RunFilter(limit=0))


def test_runs_can_be_filtered(store_driver: StoreDriver) -> None:
    store_driver.session("s2")
    store_driver.submit(run_id="done")
    store_driver.submit(run_id="lost")
    store_driver.submit("s2", "child", run_class=RunClass.SUBAGENT)
    store_driver.settle(store_driver.start())
    store_driver.start()
    store_driver.recover(store_driver.owner(), RecoveryAction.QUARANTINE)

    def found(**where: object) -> list[str]:
        return [run.id for run in store_driver.store.runs.list_runs(RunFilter(**where)).items]  # type: ignore[arg-type]

    assert found(status=(RunStatus.COMPLETED, RunStatus.QUEUED)) == ["child", "done"]
    assert found(recovery_state=RecoveryState.QUARANTINED) == ["lost"]
    assert found(error_code="worker_lost") == ["lost"]
    assert found(run_class=RunClass.SUBAGENT) == ["child"]
    assert found(session_id=SessionId("s2")) == ["child"]
    assert found(created_after=store_driver.run("lost").created_at) == ["child"]


def test_a_queue_is_shown_in_the_order_in_which_it_will_run(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="later", delay=timedelta(hours=1))
    store_driver.submit(run_id="active")
    store_driver.submit(run_id="next")
    store_driver.start()
    assert [run.id for run in store_driver.store.runs.list_session_queue(S1, limit=10)] == ["active", "next", "later"]
    assert [run.id for run in store_driver.store.runs.list_session_queue(S1, limit=1)] == ["active"]


def test_cancel_result_depends_on_run_status(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="active")
    store_driver.submit(run_id="queued")
    start = store_driver.start(worker="w.9")
    removed = store_driver.store.runs.cancel(RunId("queued"), DEFAULT, by="someone")
    assert (removed.result, removed.run.status, removed.run.cancel_requested_by) == (
        CancelResult.REMOVED,
        RunStatus.CANCELLED,
        "someone",
    )
    assert removed.after is not None and (removed.after.applied, removed.after.waiting) == (True, None)
    assert store_driver.events()[-1] == "run.cancelled"
    marked = store_driver.store.runs.cancel(RunId("active"), None, by="first")
    assert (marked.result, marked.owner, marked.run.status) == (CancelResult.SIGNALLED, "w.9", RunStatus.RUNNING)
    again = store_driver.store.runs.cancel(RunId("active"), None, by="second")
    assert again.run.cancel_requested_by == "first"
    assert store_driver.store.runs.cancel(RunId("queued"), None, by="x").result is CancelResult.TOO_LATE
    store_driver.settle(start, RunStatus.CANCELLED)
    assert store_driver.store.runs.cancel(RunId("active"), None, by="x").result is CancelResult.TOO_LATE
    store_driver.audit()


def test_cancel_of_a_deferred_run_and_of_the_last_one_of_a_closing_session(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a", delay=timedelta(hours=1))
    store_driver.store.sessions.close_session(S1, None)
    assert store_driver.store.runs.cancel(RunId("a"), None, by="x").result is CancelResult.REMOVED
    assert store_driver.store.sessions.get_session(S1, None).state is SessionState.CLOSED
    assert store_driver.store.queues.list_deferred_runs(after=None, limit=9) == []
    store_driver.audit()


def test_close(store_driver: StoreDriver) -> None:
    store_driver.submit()
    start = store_driver.start()
    with pytest.raises(Conflict, match="active"):
        store_driver.store.sessions.close_session(S1, None)
    store_driver.store.cancellations.cancel_session(S1, by="me")
    assert store_driver.store.sessions.get_session(S1, None).state is SessionState.CLOSING
    store_driver.settle(start, RunStatus.CANCELLED)
    assert store_driver.store.sessions.get_session(S1, None).state is SessionState.CLOSED
    assert store_driver.store.sessions.close_session(S1, None).state is SessionState.CLOSED


def test_a_manual_requeue_is_eligible_now_and_keeps_the_totals(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.submit(run_id="b")
    store_driver.start()
    store_driver.recover(store_driver.owner())
    store_driver.start()
    store_driver.recover(store_driver.owner(), RecoveryAction.QUARANTINE)
    answer = store_driver.store.requeues.requeue(RunId("a"), DEFAULT, by="operator")
    run = store_driver.run("a")
    assert answer.run == run
    assert (run.status, run.position, run.attempt) == (RunStatus.QUEUED, 3, 2)
    assert (run.recovery_attempts, run.failed_attempts, run.error, run.ended_at) == (0, 0, None, None)
    assert run.recovery_state is RecoveryState.REQUEUED and run.recovery is not None
    assert (run.recovery["manual_requeue_count"], run.recovery["state"]) == (1, "requeued")
    assert run.recovery["total"]["recovery_attempts"] == 2
    assert store_driver.events()[-1] == "run.queued"
    with pytest.raises(Conflict) as refused:
        store_driver.store.requeues.requeue(RunId("a"), None, by="operator")
    assert refused.value.code == "run_requeue_invalid_status"
    store_driver.settle(store_driver.start())
    store_driver.settle(store_driver.start(), RunStatus.FAILED)
    assert store_driver.run("a").failed_attempts == 1
    store_driver.store.requeues.requeue(RunId("a"), None, by="operator")
    recovery = store_driver.run("a").recovery
    assert recovery is not None and recovery["manual_requeue_count"] == 2
    assert recovery["total"] == {"recovery_attempts": 2, "failed_attempts": 1}
    store_driver.audit()


def test_closed_session_rejects_requeue(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.settle(store_driver.start())
    store_driver.store.sessions.close_session(S1, None)
    with pytest.raises(Conflict, match="closed"):
        store_driver.store.requeues.requeue(RunId("a"), None, by="operator")


def test_a_note_is_kept(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    assert store_driver.store.runs.annotate_run(RunId("a"), None, "looked at it").note == "looked at it"
    with pytest.raises(InvalidRequest):
        store_driver.store.runs.annotate_run(RunId("a"), None, "\0")


def test_events_are_read_after_a_number(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.submit(run_id="b")
    store_driver.settle(fence_of(store_driver.start()))
    events = store_driver.store.events.list_events(S1, after=1, limit=2)
    assert [(event.number, event.type, event.run_id) for event in events] == [
        (2, "run.queued", "b"),
        (3, "run.started", "a"),
    ]
    assert events[1].attempt == 1 and events[1].data == {"worker_id": "w.1", "reason": "first"}
    run_events = store_driver.store.events.list_events(S1, after=0, limit=10, run_id=RunId("a"))
    assert [event.number for event in run_events] == [1, 3, 4]


def test_a_tailer_reads_many_sessions_and_starves_none(store_driver: StoreDriver) -> None:
    for name in ("t1", "t2", "t3"):
        store_driver.session(name)
    store_driver.send(*(store_driver.new("t1") for _ in range(50)))
    store_driver.send(*(store_driver.new("t2") for _ in range(3)))
    cursors = {SessionId("t1"): 0, SessionId("t2"): 1, SessionId("t3"): 0, SessionId("no"): 5}
    events = store_driver.store.events.list_events_since(cursors, limit=40)
    assert [(e.session_id, e.number) for e in events] == [
        *(("t1", n) for n in range(1, 11)),
        ("t2", 2),
        ("t2", 3),
    ]
    store_driver.behind.query("DELETE FROM run_events WHERE session_id = 't1' AND number <= 30")
    aged = store_driver.store.events.list_events_since({SessionId("t1"): 2}, limit=5)
    assert [event.number for event in aged] == [31, 32, 33, 34, 35]
    assert store_driver.store.events.list_events_since({}, limit=5) == []


def test_take_commands_skips_unknown_kinds(store_driver: StoreDriver) -> None:
    worker = WorkerId("w.1")
    store_driver.store.commands.send_worker_command(worker, CommandKind.UNCORDON, by="operator")
    store_driver.store.commands.send_worker_command(worker, CommandKind.DRAIN, by="operator")
    store_driver.behind.query("UPDATE worker_commands SET kind = 'tomorrow' WHERE kind = 'uncordon' RETURNING id")
    assert [c.kind for c in store_driver.store.commands.take_commands(worker)] == [CommandKind.DRAIN]
    assert store_driver.store.commands.take_commands(worker) == []


def test_commands_are_delivered_once_and_audited(store_driver: StoreDriver) -> None:
    worker = WorkerId("w.1")
    store_driver.store.commands.send_worker_command(worker, CommandKind.CORDON, by="operator")
    store_driver.store.commands.send_worker_command(worker, CommandKind.DRAIN, by="operator")
    options = DrainOptions(timedelta(seconds=1.5), AtDeadline.FAIL, stay=True)
    store_driver.store.commands.send_worker_command(
        WorkerId("w.2"), CommandKind.DRAIN, by="operator", data=options.to_payload()
    )
    assert [(c.kind, c.by) for c in store_driver.store.commands.take_commands(worker)] == [
        (CommandKind.CORDON, "operator"),
        (CommandKind.DRAIN, "operator"),
    ]
    assert store_driver.store.commands.take_commands(worker) == []
    [given] = store_driver.store.commands.take_commands(WorkerId("w.2"))
    assert parse_drain_options(given.data) == options
    assert store_driver.behind.query("SELECT actor, action, subject FROM audit ORDER BY id") == [
        ("operator", "worker.cordon", "w.1"),
        ("operator", "worker.drain", "w.1"),
        ("operator", "worker.drain", "w.2"),
    ]


def test_store_reports_database_info(store_driver: StoreDriver) -> None:
    store_driver.store.check()
    assert abs(store_driver.store.now() - datetime.now(UTC).timestamp()) < 5
    facts = store_driver.store.server_info()
    assert facts["dialect"] in ("sqlite", "postgresql") and facts["server_version"]
