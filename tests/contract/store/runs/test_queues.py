"""Test the queries that feed the broker: queued sessions, undispatched runs and due runs."""

from datetime import timedelta

from oah.core.model.ids import EpochId, RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import ReadyClass, RunClass, RunStatus
from oah.core.model.sessions.session import HoldReason
from oah.ports.store.protocol import StoreCounts
from tests.support.harnesses.store_driver import EPOCH, LANE, StoreDriver, fence_of

S1 = SessionId("s1")
NOW = timedelta(0)
HOUR = timedelta(hours=1)


def ids(found: list) -> list[str]:  # type: ignore[type-arg]
    return [session.session_id for session in found]


def test_sessions_with_queued_runs_come_in_order_page_by_page(store_driver: StoreDriver) -> None:
    for n in range(7):
        store_driver.session(f"t{n}")
        if n != 3:
            for _ in range(n + 1):
                store_driver.submit(f"t{n}")
    assert ids(store_driver.store.queues.list_queued_sessions(EPOCH, after=None, limit=4)) == ["t0", "t1", "t2", "t4"]
    assert ids(store_driver.store.queues.list_queued_sessions(EPOCH, after=SessionId("t4"), limit=4)) == ["t5", "t6"]
    assert store_driver.store.queues.list_queued_sessions(EPOCH, after=SessionId("t6"), limit=4) == []


def test_queued_session_includes_placement_fields(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.settle(store_driver.start(), keep=True)
    store_driver.submit(run_id="b", run_class=RunClass.BACKGROUND)
    store_driver.submit(run_id="c", run_class=RunClass.SUBAGENT)
    store_driver.store.sessions.hold_session(S1, None, HoldReason.PAUSED, until_in=None)
    (found,) = store_driver.store.queues.list_queued_sessions(EPOCH, after=None, limit=9)
    assert (found.session_id, found.lane, found.workspace_id) == ("s1", LANE, "default")
    assert (found.ready_class, found.first_run_id) == (ReadyClass.SUBAGENT, "b")
    assert (found.holds, found.until_in, found.wrong_epoch) == ((HoldReason.PAUSED,), None, True)
    assert found.owner == store_driver.owner() or (found.owner is not None and found.owner.parked)
    assert NOW <= found.oldest_age < timedelta(minutes=1)
    assert store_driver.store.queues.get_queued_sessions([S1], EPOCH)[0].first_run_id == "b"


def test_lookup_includes_sessions_without_eligible_runs(store_driver: StoreDriver) -> None:
    store_driver.session("s2")
    store_driver.submit("s2", delay=HOUR)
    empty, deferred = store_driver.store.queues.get_queued_sessions([SessionId("s2"), S1, SessionId("nowhere")], EPOCH)
    assert (empty.session_id, empty.ready_class, empty.first_run_id) == ("s1", None, None)
    assert (deferred.session_id, deferred.ready_class) == ("s2", None)
    assert not empty.wrong_epoch


def test_wrong_epoch_filter_works_at_any_page_size(store_driver: StoreDriver) -> None:
    for n in range(12):
        store_driver.session(f"t{n:02}")
        store_driver.submit(f"t{n:02}", f"t{n:02}-a")
    store_driver.store.submissions.mark_enqueued([RunId(f"t{n:02}-a") for n in range(0, 12, 2)], EPOCH)
    odd = [f"t{n:02}" for n in range(1, 12, 2)]
    for limit in (1, 2, 100):  # Cover both sides of the sort threshold.
        got, after = [], None
        while page := store_driver.store.queues.list_queued_sessions(
            EPOCH, after=after, limit=limit, wrong_epoch_only=True
        ):
            assert len(page) <= limit
            got += ids(page)
            after = page[-1].session_id
        assert got == odd
    assert (
        len(
            store_driver.store.queues.list_queued_sessions(
                EpochId("next"), after=None, limit=100, wrong_epoch_only=True
            )
        )
        == 12
    )


def test_relay_lists_old_undispatched_runs(store_driver: StoreDriver) -> None:
    for run_id in ("a", "b", "c"):
        store_driver.submit(run_id=run_id)
    store_driver.submit(run_id="d", delay=HOUR, run_class=RunClass.SUBAGENT)
    unheard = store_driver.store.queues.pending_enqueue(EPOCH, older_than=NOW, limit=10)
    assert [accepted.run.id for accepted in unheard] == ["a", "b", "c", "d"]
    assert unheard[0].due_in is None and unheard[0].ready_class is ReadyClass.INTERACTIVE
    assert unheard[3].due_in is not None and unheard[3].due_in > timedelta(minutes=59)
    assert unheard[3].ready_class is ReadyClass.SUBAGENT
    assert store_driver.store.queues.pending_enqueue(EPOCH, older_than=HOUR, limit=10) == []
    store_driver.store.submissions.mark_enqueued([RunId("b"), RunId("nothing")], EPOCH)
    assert [a.run.id for a in store_driver.store.queues.pending_enqueue(EPOCH, older_than=NOW, limit=2)] == ["a", "c"]
    assert len(store_driver.store.queues.pending_enqueue(EpochId("zzz"), older_than=NOW, limit=10)) == 4
    assert len(store_driver.store.queues.pending_enqueue(EpochId("a"), older_than=NOW, limit=10)) == 4


def test_start_marks_dispatched_and_release_clears_it(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    start = store_driver.start()
    assert store_driver.store.queues.pending_enqueue(EPOCH, older_than=NOW, limit=10) == []
    store_driver.store.submissions.mark_enqueued([RunId("a")], EpochId("other"))
    store_driver.store.attempts.release([fence_of(start)])
    assert [a.run.id for a in store_driver.store.queues.pending_enqueue(EPOCH, older_than=NOW, limit=10)] == ["a"]


def test_relay_preserves_suspect_class(store_driver: StoreDriver) -> None:
    store_driver.submit()
    store_driver.start()
    store_driver.recover(store_driver.owner(), suspect=True)
    store_driver.submit()
    assert {a.ready_class for a in store_driver.store.queues.pending_enqueue(EPOCH, older_than=NOW, limit=10)} == {
        ReadyClass.SUSPECT
    }


def test_deferred_runs_come_with_their_remaining_time(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a", delay=HOUR)
    store_driver.submit(run_id="b")
    store_driver.submit(run_id="c", delay=HOUR, run_class=RunClass.BACKGROUND)
    store_driver.behind.query("UPDATE runs SET due_at = created_at WHERE id = 'a'")
    first, second = store_driver.store.queues.list_deferred_runs(after=None, limit=10)
    assert (first.run_id, first.due_in, first.session_id, first.lane) == ("a", NOW, "s1", LANE)
    assert second.ready_class is ReadyClass.BACKGROUND and second.due_in > timedelta(minutes=59)
    assert [run.run_id for run in store_driver.store.queues.list_deferred_runs(after=RunId("a"), limit=10)] == ["c"]
    assert [run.run_id for run in store_driver.store.queues.list_deferred_runs(after=None, limit=1)] == ["a"]


def test_promotion_moves_run_to_end_of_queue(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="late", delay=HOUR)
    store_driver.submit(run_id="b")
    store_driver.submit(run_id="c")
    (found,) = store_driver.store.queues.promote([RunId("late")], [], EPOCH)
    assert (found.session_id, found.ready_class, found.first_run_id) == (S1, ReadyClass.INTERACTIVE, "b")
    again = store_driver.store.queues.promote([RunId("late")], [], EPOCH)
    assert [q.session_id for q in again] == ["s1"]
    assert store_driver.run("late").position == 4
    order = []
    for _ in range(3):
        order.append(start := store_driver.start())
        store_driver.settle(start)
    assert [start.run.id for start in order] == ["b", "c", "late"]
    store_driver.audit()


def test_promotion_orders_runs_by_due_time(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a", delay=2 * HOUR)
    store_driver.submit(run_id="b", delay=HOUR)
    store_driver.store.queues.promote([RunId("a"), RunId("b")], [], EPOCH)
    assert [run.id for run in store_driver.store.runs.list_session_queue(S1, limit=9)] == ["b", "a"]


def test_promotion_reports_empty_sessions(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a", delay=HOUR)
    store_driver.store.runs.cancel(RunId("a"), None, by="test")
    (found,) = store_driver.store.queues.promote([RunId("a"), RunId("unknown")], [SessionId("nowhere")], EPOCH)
    assert (found.session_id, found.ready_class) == ("s1", None)
    assert store_driver.store.queues.promote([], [], EPOCH) == []


def test_promotion_clears_only_expired_holds(store_driver: StoreDriver) -> None:
    store_driver.submit()
    store_driver.store.sessions.hold_session(S1, None, HoldReason.BACKOFF, until_in=NOW)
    store_driver.store.sessions.hold_session(S1, None, HoldReason.PAUSED, until_in=None)
    (found,) = store_driver.store.queues.promote([], [S1], EPOCH)
    assert (found.holds, found.until_in) == ((HoldReason.PAUSED,), None)
    store_driver.store.sessions.unhold_session(S1, None, HoldReason.PAUSED)
    store_driver.store.sessions.hold_session(S1, None, HoldReason.BACKOFF, until_in=HOUR)
    (found,) = store_driver.store.queues.promote([], [S1], EPOCH)
    assert found.holds == (HoldReason.BACKOFF,)
    assert found.until_in is not None and found.until_in > timedelta(minutes=59)
    store_driver.store.sessions.hold_session(S1, None, HoldReason.BACKOFF, until_in=NOW)
    (found,) = store_driver.store.queues.promote([], [S1], EPOCH)
    assert found.holds == ()
    store_driver.start()


def test_a_hold_ends_with_the_last_of_its_reasons(store_driver: StoreDriver) -> None:
    store_driver.submit()
    store_driver.store.sessions.hold_session(S1, None, HoldReason.BACKOFF, until_in=timedelta(minutes=1))
    store_driver.store.sessions.hold_session(S1, None, HoldReason.PAUSED, until_in=HOUR)
    (found,) = store_driver.store.queues.get_queued_sessions([S1], EPOCH)
    assert found.until_in is not None and found.until_in > timedelta(minutes=59)


def test_counts_reflect_run_and_session_states(store_driver: StoreDriver) -> None:
    ws2 = WorkspaceId("ws2")
    store_driver.store.access.create_workspace(ws2, "two", weight=1, max_active_runs=None, max_queued_runs=None)
    store_driver.session("other", workspace=ws2)
    store_driver.submit("other", workspace_id=ws2)
    for name in ("ready", "held", "parked", "run"):
        store_driver.session(name)
        store_driver.submit(name)
    store_driver.submit("ready", run_class=RunClass.SUBAGENT)
    store_driver.submit("ready", delay=HOUR)
    store_driver.store.sessions.hold_session(SessionId("held"), None, HoldReason.PAUSED, until_in=None)
    store_driver.settle(store_driver.start("parked"), RunStatus.FAILED, keep=True)
    store_driver.submit("parked")
    store_driver.start("run")
    store_driver.behind.age_owner("run", HOUR)
    counts = store_driver.store.stats.get_counts(WorkspaceId("default"), lease=timedelta(seconds=30))
    assert counts == StoreCounts(
        runs={status: {"queued": 5, "running": 1, "failed": 1}.get(status, 0) for status in RunStatus},
        queued_eligible=4,
        deferred=1,
        active_sessions=1,
        owners=2,
        stale_owners=1,
        ready_runs=2,
        ready_subagent_runs=1,
        ready_sessions=1,
        locked_sessions=1,
    )
    everywhere = store_driver.store.stats.get_counts(None, lease=timedelta(seconds=30))
    assert (everywhere.runs[RunStatus.QUEUED], everywhere.ready_sessions) == (6, 2)
