"""Test exclusive claims and transactional progress of maintenance jobs."""

from datetime import timedelta

import pytest

from oah.adapters.sql.maintenance.jobs import record_job_progress
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.ids import WorkspaceId
from oah.errors import LeaseError, NotFound
from oah.ports.store.maintenance.jobs import JobFence, JobItem, JobState
from oah.ports.store.store import Store
from tests.support.harnesses.store_driver import StoreDriver

LONG = timedelta(minutes=1)
NOW = timedelta(0)


def make(store: Store, job_id: str = "job_1", workspace: WorkspaceId | None = DEFAULT_WORKSPACE, kind: str = "k"):
    return store.jobs.create_job(job_id, kind, workspace_id=workspace, arguments={"a": [1]}, total=3, by="me")


def test_job_is_taken_over_only_when_stale(store: Store) -> None:
    made = make(store)
    assert (made.state, made.total, made.arguments, made.created_by) == (JobState.QUEUED, 3, {"a": [1]}, "me")
    first = store.jobs.claim_job("job_1", "h1", stale_for=LONG)
    assert first is not None and (first.state, first.holder, first.attempt) == (JobState.RUNNING, "h1", 1)
    assert store.jobs.claim_job("job_1", "h2", stale_for=LONG) is None
    second = store.jobs.claim_job("job_1", "h2", stale_for=NOW)
    assert second is not None and (second.holder, second.attempt) == ("h2", 2)
    assert second.started_at == first.started_at
    assert not store.jobs.finish_job(JobFence("job_1", "h1"), JobState.COMPLETED)
    store.jobs.release_job(JobFence("job_1", "h2"))
    third = store.jobs.claim_job("job_1", "h3", stale_for=LONG)
    assert third is not None and third.attempt == 2, "resuming a waiting run is not a new attempt"
    assert store.jobs.finish_job(JobFence("job_1", "h3"), JobState.COMPLETED, result={"n": 1})
    over = store.jobs.get_job("job_1", None)
    assert (over.state, over.result, over.holder) == (JobState.COMPLETED, {"n": 1}, None) and over.ended_at
    assert store.jobs.claim_job("job_1", "h4", stale_for=NOW) is None


def test_only_holder_can_record_progress(store: Store) -> None:
    make(store)
    store.jobs.claim_job("job_1", "h1", stale_for=LONG)
    database = store._database  # type: ignore[attr-defined]
    with database.write() as connection:
        items = [JobItem(1, "r1", "requeued"), JobItem(2, "r2", "not_found", "no run r2")]
        record_job_progress(connection, JobFence("job_1", "h1"), done=1, failed=1, cursor="r2", items=items)
    with pytest.raises(LeaseError) as lost, database.write() as connection:
        record_job_progress(connection, JobFence("job_1", "h0"), done=1, items=[JobItem(3, "r3", "requeued")])
    assert lost.value.code == "job_lost"
    job = store.jobs.get_job("job_1", None)
    assert (job.done, job.failed, job.cursor) == (1, 1, "r2")
    assert store.jobs.list_job_items("job_1") == items and store.jobs.list_job_items("job_1", after=1) == items[1:]


def test_a_cancel_ends_a_waiting_job_and_marks_a_held_one(store: Store) -> None:
    make(store)
    assert store.jobs.cancel_job("job_1", None, by="me").state is JobState.CANCELLED
    make(store, "job_2")
    store.jobs.claim_job("job_2", "h", stale_for=LONG)
    marked = store.jobs.cancel_job("job_2", None, by="me")
    assert marked.state is JobState.RUNNING and marked.cancel_requested_at is not None
    assert store.jobs.finish_job(JobFence("job_2", "h"), JobState.CANCELLED)
    assert store.jobs.cancel_job("job_2", None, by="me").ended_at == store.jobs.get_job("job_2", None).ended_at


def test_waiting_jobs_lists_stale_open_jobs(store: Store) -> None:
    for number in range(3):
        make(store, f"job_{number}")
    assert store.jobs.list_stale_jobs(stale_for=LONG, limit=10) == []
    store.jobs.claim_job("job_1", "h", stale_for=LONG)
    store.jobs.finish_job(JobFence("job_1", "h"), JobState.FAILED, error="x")
    assert store.jobs.list_stale_jobs(stale_for=NOW, limit=10) == ["job_0", "job_2"]
    assert store.jobs.list_stale_jobs(stale_for=NOW, limit=1) == ["job_0"]


def test_jobs_are_listed_newest_first_and_by_workspace(store: Store) -> None:
    make(store, "job_1", kind="requeue")
    make(store, "job_2", workspace=None)
    make(store, "job_3")
    page = store.jobs.list_jobs(None, limit=2)
    assert [job.id for job in page.items] == ["job_3", "job_2"] and page.next_cursor
    assert [job.id for job in store.jobs.list_jobs(None, cursor=page.next_cursor).items] == ["job_1"]
    assert [job.id for job in store.jobs.list_jobs(DEFAULT_WORKSPACE, kind="requeue").items] == ["job_1"]
    assert store.jobs.list_jobs(None, state=JobState.RUNNING).items == ()
    with pytest.raises(NotFound):
        store.jobs.get_job("job_2", DEFAULT_WORKSPACE)
    with pytest.raises(NotFound):
        store.jobs.cancel_job("job_2", DEFAULT_WORKSPACE, by="me")


def test_statistics_count_open_and_recently_ended_jobs(store_driver: StoreDriver) -> None:
    store = store_driver.store
    for number in range(4):
        make(store, f"job_{number}", kind="requeue" if number else "purge")
    for job_id, state in (("job_0", JobState.FAILED), ("job_1", JobState.COMPLETED)):
        store.jobs.claim_job(job_id, "h", stale_for=LONG)
        store.jobs.finish_job(JobFence(job_id, "h"), state)
    store.jobs.claim_job("job_2", "h", stale_for=LONG)
    first = store.jobs.job_stats(since=None)
    assert (first.queued, first.running, dict(first.ended)) == (1, 1, {})
    assert store.jobs.job_stats(since=first.until).ended == {}, "recent results may still have uncommitted neighbours"
    earlier = "ended_at - 4000000" if store_driver.url.startswith("sqlite") else "ended_at - interval '4 seconds'"
    store_driver.behind.query(f"UPDATE jobs SET ended_at = {earlier} WHERE ended_at IS NOT NULL")
    again = store.jobs.job_stats(since=first.until - LONG)
    assert again.ended == {("purge", JobState.FAILED): 1, ("requeue", JobState.COMPLETED): 1}
    assert store.jobs.job_stats(since=again.until).ended == {}
