"""Test bulk requeue by run ID and through maintenance jobs."""

from datetime import UTC, datetime, timedelta

import pytest

from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import RecoveryState, RunStatus
from oah.errors import LeaseError
from oah.ports.store.maintenance.dry_runs import ConfirmedAction, DryRun
from oah.ports.store.maintenance.jobs import JobFence
from oah.ports.store.maintenance.requeue import RequeueOutcome
from oah.ports.store.protocol import RecoveryAction
from oah.ports.store.types import ListFilter, RunSelection
from oah.services.maintenance.requeue import DEFAULT_STATUSES
from tests.support.harnesses.store_driver import StoreDriver

OTHER = WorkspaceId("other")
LONG = timedelta(minutes=1)
END = "listed"


def fail(store_driver: StoreDriver, run_id: str, session: str = "s1", status: RunStatus = RunStatus.FAILED) -> None:
    store_driver.submit(session, run_id)
    store_driver.settle(store_driver.start(session), status)


def ids(*names: str) -> list[RunId]:
    return [RunId(name) for name in names]


def begin(store_driver: StoreDriver, job_id: str = "job_1") -> JobFence:
    store_driver.store.jobs.create_job(job_id, "requeue", workspace_id=None, arguments={}, total=0, by="me")
    assert store_driver.store.jobs.claim_job(job_id, "h", stale_for=LONG)
    return JobFence(job_id, "h")


def test_bulk_requeue_keeps_order_and_reports_each_run(store_driver: StoreDriver) -> None:
    store = store_driver.store
    store_driver.session("s2")
    store_driver.session("s3")
    for run_id, session in (("a", "s1"), ("b", "s1"), ("c", "s2"), ("d", "s3"), ("e", "s1")):
        fail(store_driver, run_id, session, RunStatus.COMPLETED if run_id == "e" else RunStatus.FAILED)
    store.sessions.close_session(SessionId("s3"), None)
    store_driver.submit("s2", "waits")
    wanted = ids("b", "waits", "e", "nobody", "d", "a", "c", "a")
    planned = store.requeues.requeue_runs(wanted, None, by="me", dry_run=True)
    assert store_driver.run("a").status is RunStatus.FAILED
    done = store.requeues.requeue_runs(wanted, None, by="me", reason="the host was down")
    expected = ["requeued", "invalid_status", "requeued", "not_found", "session_closed", "requeued", "requeued"]
    assert [each.outcome for each in done] == [each.outcome for each in planned] == expected
    assert [each.run_id for each in done] == ids("b", "waits", "e", "nobody", "d", "a", "c")
    assert [run.id for run in store.runs.list_session_queue(SessionId("s1"), limit=9)] == ["a", "b", "e"]
    for each in done:
        if each.accepted is not None:
            run = store_driver.run(each.run_id)
            assert (each.accepted.run.position, each.accepted.run.status) == (run.position, run.status)
            assert each.accepted.event_number <= store.sessions.get_session(run.session_id, None).event_seq
            step = store.runs.list_steps(run.id)[-1]
            assert step.name == "run.requeued" and step.data["reason"] == "the host was down"
    rows = store_driver.behind.query("SELECT actor, subject FROM audit WHERE action = 'run.requeued' ORDER BY subject")
    assert [tuple(row) for row in rows] == [("me", run_id) for run_id in ("a", "b", "c", "e")]
    assert store_driver.events("s2")[-1] == "run.queued"
    store_driver.audit()
    assert store_driver.start("s1").run.id == "a"


def test_a_foreign_run_is_not_found(store_driver: StoreDriver) -> None:
    fail(store_driver, "a")
    [each] = store_driver.store.requeues.requeue_runs(ids("a"), OTHER, by="me")
    assert each.outcome is RequeueOutcome.NOT_FOUND and store_driver.run("a").status is RunStatus.FAILED
    assert store_driver.store.requeues.requeue_runs([], None, by="me") == []


def test_requeue_clears_past_deadline_and_start_timeout(store_driver: StoreDriver) -> None:
    store_driver.submit(
        run_id="a", start_timeout=timedelta(hours=1), deadline_at=datetime.now(UTC) + timedelta(hours=1)
    )
    store_driver.submit(run_id="b", deadline_at=datetime.now(UTC) + timedelta(hours=1))
    for _ in range(2):
        store_driver.settle(store_driver.start(), RunStatus.FAILED)
    at = "1000000" if store_driver.url.startswith("sqlite") else "timestamptz 'epoch'"
    store_driver.behind.query(f"UPDATE runs SET deadline_at = {at} WHERE id = 'a'")
    store_driver.store.requeues.requeue_runs(ids("a", "b"), None, by="me")
    assert (store_driver.run("a").deadline_at, store_driver.run("a").start_by) == (None, None)
    assert store_driver.run("b").deadline_at is not None


def test_a_job_lists_pages_then_requeues_chunks_each_once(store_driver: StoreDriver) -> None:
    store = store_driver.store
    store_driver.session("s2")
    for number in range(7):
        fail(store_driver, f"r{number}", f"s{1 + number % 2}")
    fail(store_driver, "kept", status=RunStatus.CANCELLED)
    fence = begin(store_driver)
    fail(store_driver, "later")
    where = RunSelection(status=(RunStatus.FAILED,))
    pages = 0
    while store.jobs.get_job("job_1", None).cursor != END:
        store.requeues.stage_requeue_by_filter(fence, where, last=END, limit=3)
        pages += 1
    assert pages == 3 and store.jobs.get_job("job_1", None).total == 7
    assert [item.subject for item in store.jobs.list_job_items("job_1")] == ["r0", "r2", "r4", "r6", "r1", "r3", "r5"]
    first = store.requeues.requeue_items(fence, None, by="me", reason=None, limit=3)
    assert first is not None and [each.run.id for each in first] == ["r0", "r2", "r4"]
    again = store.jobs.claim_job("job_1", "h2", stale_for=timedelta(0))
    assert again is not None and (again.done, again.failed) == (3, 0)
    with pytest.raises(LeaseError):
        store.requeues.requeue_items(fence, None, by="me", reason=None, limit=3)
    assert store_driver.run("r6").status is RunStatus.FAILED, "the former owner's chunk was rolled back"
    store_driver.settle(store_driver.start(), RunStatus.FAILED)  # r0 fails again but must not be requeued twice.
    second = JobFence("job_1", "h2")
    while store.requeues.requeue_items(second, None, by="me", reason=None, limit=3) is not None:
        pass
    job = store.jobs.get_job("job_1", None)
    assert (job.total, job.done, job.failed) == (7, 7, 0)
    assert store.requeues.count_job_outcomes("job_1") == {"requeued": 7}
    assert {store_driver.run(name).status for name in ("kept", "later", "r0")} == {
        RunStatus.CANCELLED,
        RunStatus.FAILED,
    }
    steps = store_driver.behind.query(
        "SELECT run_id, count(*) FROM run_steps WHERE name = 'run.requeued' GROUP BY run_id"
    )
    assert {row[1] for row in steps} == {1} and len(steps) == 7
    data = store.runs.list_steps(RunId("r5"))[-1].data
    assert data["job_id"] == "job_1" and data["requeued_by"] == "me"
    store_driver.audit()


def test_job_by_ids_records_each_outcome(store_driver: StoreDriver) -> None:
    store = store_driver.store
    fail(store_driver, "a")
    fail(store_driver, "b")
    store_driver.submit(run_id="c")
    fence = begin(store_driver)
    store.requeues.stage_requeue_by_ids(fence, ids("ghost", "c", "b", "a", "a"), None, last=END)
    store.requeues.requeue_items(fence, None, by="me", reason="why", limit=10)
    assert store.requeues.requeue_items(fence, None, by="me", reason="why", limit=10) is None
    items = {item.subject: item.outcome for item in store.jobs.list_job_items("job_1")}
    assert items == {"a": "requeued", "b": "requeued", "c": "invalid_status", "ghost": "not_found"}
    job = store.jobs.get_job("job_1", None)
    assert (job.total, job.done, job.failed, job.cursor) == (4, 2, 2, END)
    assert [run.id for run in store.runs.list_session_queue(SessionId("s1"), limit=9)] == ["c", "a", "b"]


def test_filters_select_runs(store_driver: StoreDriver) -> None:
    store = store_driver.store
    store_driver.session("s2")
    fail(store_driver, "failed")
    fail(store_driver, "late", "s2", RunStatus.TIMED_OUT)
    fail(store_driver, "gone", "s2", RunStatus.CANCELLED)
    store_driver.submit(run_id="bad")
    store_driver.start()
    store_driver.recover(store_driver.owner(), RecoveryAction.QUARANTINE)
    hour = timedelta(hours=1)
    now = datetime.now(UTC)

    def found(**where: object) -> list[str]:
        matching = ListFilter(**{name: where.pop(name) for name in ("agent", "since", "until") if name in where})
        counted = store.requeues.count_requeue(RunSelection(**{"status": DEFAULT_STATUSES} | where, matching=matching))
        assert counted.total == len(counted.sample)
        return sorted(run.id for run in counted.sample)

    assert found() == ["bad", "failed", "late"]
    assert found(status=(RunStatus.CANCELLED, RunStatus.QUEUED)) == ["gone"]
    assert found(recovery_state=RecoveryState.QUARANTINED) == ["bad"]
    assert found(error_code="agent_failed") == ["failed"]
    assert found(session_id=SessionId("s2")) == ["late"]
    assert found(workspace_id=OTHER) == [] and len(found(workspace_id=DEFAULT_WORKSPACE)) == 3
    assert found(agent="shell") == ["bad", "failed", "late"] and found(agent="python") == []
    assert found(since=now + hour) == [] and len(found(since=now - hour)) == 3
    assert found(until=now - hour) == [] and len(found(until=now + hour)) == 3
    assert found(created_after=now + hour) == []
    assert store.requeues.count_requeue(RunSelection(status=DEFAULT_STATUSES), sample=1).total == 3


def test_bulk_requeue_marks_letters_redriven(store_driver: StoreDriver) -> None:
    for run_id in ("a", "b"):
        store_driver.submit(run_id=run_id)
        store_driver.start()
        store_driver.recover(store_driver.owner(), RecoveryAction.QUARANTINE)
    store_driver.store.requeues.requeue_runs(ids("b", "a"), None, by="me")
    assert {row[0] for row in store_driver.behind.query("SELECT state FROM dead_letters")} == {"redriven"}
    assert store_driver.events().count("dead_letter.redriven") == 2
    rows = store_driver.behind.query("SELECT count(*) FROM audit WHERE action = 'dead_letter.redriven'")
    assert rows[0][0] == 2
    store_driver.audit()


def test_a_dry_run_counts_its_own_list_and_skips_a_run_that_another_request_has_requeued(store_driver):
    requeues, where = store_driver.store.requeues, RunSelection(status=DEFAULT_STATUSES)
    fail(store_driver, "a")
    fail(store_driver, "closed", store_driver.session("s2"))
    store_driver.store.sessions.close_session("s2", None)
    preview = DryRun("dry_1", ConfirmedAction.REQUEUE, None)
    requeues.record_dry_run(preview, where)
    fail(store_driver, "later")
    assert [each.id for each in requeues.count_requeue(where, as_of=preview).sample] == ["a", "closed"]
    assert requeues.count_requeue(where, as_of=preview).total == 2
    outcomes = [requeues.requeue_runs(["a"], None, by="me", only_if=where)[0].outcome for _ in range(2)]
    assert outcomes == ["requeued", "skipped"]
