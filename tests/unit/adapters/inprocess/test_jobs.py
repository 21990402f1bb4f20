"""Tests for the in-memory maintenance queue, the job runner and job metrics."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from oah.adapters.inprocess.jobs import InlineJobQueue
from oah.errors import Broken, InvalidRequest, LeaseError, Unavailable
from oah.ports.store.maintenance.jobs import Job, JobFence, JobState, JobStats
from oah.services.maintenance.jobs import NO_DELAY, JobMetrics, RunJob
from tests.support.clock import ManualClock

LONG = timedelta(minutes=1)


class Ids:
    def nonce(self) -> str:
        return "n" * 32


class OneJob:
    """Fake store that holds one job."""

    def __init__(self, **more: Any) -> None:
        fields = {"id": "j", "workspace_id": None, "kind": "k", "state": JobState.QUEUED, "created_by": "me"}
        self.row = Job(**{**fields, "created_at": datetime.now(UTC), **more})
        self.ended: list[tuple[JobState, str | None]] = []
        self.released = 0

    def claim_job(self, job_id: str, holder: str, *, stale_for: timedelta) -> Job | None:
        self.row = self._with(holder=holder, state=JobState.RUNNING)
        return self.row

    def get_job(self, job_id: str, workspace_id: object) -> Job:
        return self.row

    def finish_job(self, fence: JobFence, state: JobState, *, result: object = None, error: str | None = None) -> bool:
        self.ended.append((state, error))
        return True

    def release_job(self, fence: JobFence) -> None:
        self.released += 1

    def _with(self, **changes: Any) -> Job:
        return Job(**{name: changes.get(name, getattr(self.row, name)) for name in Job.__slots__})


def run(store: OneJob, work: Callable[[Job, JobFence], bool], **more: Any) -> timedelta | None:
    clock = more.pop("clock", ManualClock())
    return RunJob(store, {"k": work}, clock, Ids(), "me", LONG, **more)("j")  # type: ignore[arg-type]


def test_job_runs_in_chunks_until_complete() -> None:
    store, left = OneJob(), [False, False, True]
    assert run(store, lambda job, fence: left.pop(0)) is None
    assert store.ended == [(JobState.COMPLETED, None)]


def test_job_is_released_after_time_slice_or_on_shutdown() -> None:
    store, clock = OneJob(), ManualClock()

    def slow(job: Job, fence: JobFence) -> bool:
        clock.seconds += 3
        return False

    assert run(store, slow, clock=clock) == NO_DELAY
    assert (store.ended, store.released) == ([], 1)
    assert run(store, lambda job, fence: False, should_continue=lambda: False) == NO_DELAY


@pytest.mark.parametrize(
    ("error", "ended"),
    [
        (InvalidRequest("no", code="bad"), [(JobState.FAILED, "bad: no")]),
        (Broken("bug"), [(JobState.FAILED, "broken: bug")]),
        (ZeroDivisionError("x"), [(JobState.FAILED, "ZeroDivisionError: x")]),
        (LeaseError("lost", code="job_lost"), []),
    ],
)
def test_error_fails_job_unless_lease_was_lost(error: Exception, ended: list) -> None:
    store = OneJob()

    def work(job: Job, fence: JobFence) -> bool:
        raise error

    assert run(store, work) is None
    assert (store.ended, store.released) == (ended, 0)


def test_outage_releases_job_and_propagates() -> None:
    store = OneJob()

    def work(job: Job, fence: JobFence) -> bool:
        raise Unavailable("away")

    with pytest.raises(Unavailable):
        run(store, work)
    assert (store.ended, store.released) == ([], 1)


def test_cancelled_job_stops_and_unknown_kind_fails() -> None:
    store = OneJob(cancel_requested_at=datetime.now(UTC))
    assert run(store, lambda job, fence: False) is None and store.ended == [(JobState.CANCELLED, None)]
    other = OneJob(kind="of a later release")
    assert run(other, lambda job, fence: True) is None and other.ended[0][0] is JobState.FAILED


def test_duplicate_enqueues_merge_at_earliest_time() -> None:
    clock = ManualClock()
    queue = InlineJobQueue(clock)
    seen: list[str] = []
    wakes: list[int] = []
    queue.on_work = lambda: wakes.append(1)

    def handler(subject: str) -> timedelta | None:
        seen.append(subject)
        return timedelta(seconds=30) if subject == "again" else None

    queue.enqueue("t", "late", delay=timedelta(seconds=10))
    queue.enqueue("t", "again")
    queue.enqueue("t", "again")
    assert queue.perform({"t": handler}, lambda: True) == timedelta(seconds=10)
    assert (seen, len(wakes)) == (["again"], 4)
    queue.enqueue("t", "late")
    queue.perform({"t": handler}, lambda: True)
    clock.seconds += 30
    queue.perform({"t": handler}, lambda: True)
    assert seen == ["again", "late", "again"]


def test_failing_handler_is_retried_without_blocking_others() -> None:
    clock = ManualClock()
    queue = InlineJobQueue(clock)
    seen: list[str] = []

    def handler(subject: str) -> None:
        seen.append(subject)
        if subject != "good":
            raise {"away": Unavailable("away"), "bug": KeyError("bug")}[subject]

    for subject in ("away", "bug", "good"):
        queue.enqueue("t", subject)
    queue.perform({"t": handler}, lambda: True)
    clock.seconds += 60
    queue.perform({"t": handler}, lambda: True)
    assert seen == ["away", "bug", "good", "away", "bug"]


def test_metrics_count_jobs_ended_during_leadership() -> None:
    class RecordedMetrics:
        def __init__(self) -> None:
            self.since: list[datetime | None] = []

        def job_stats(self, *, since: datetime | None) -> JobStats:
            self.since.append(since)
            ended = {} if since is None else {("requeue", JobState.COMPLETED): 2}
            return JobStats(queued=1, running=3, ended=ended, until=datetime(2026, 1, len(self.since), tzinfo=UTC))

    class RecordedNotifications:
        def __init__(self) -> None:
            self.notifications: list[tuple] = []

        def gauge(self, name: str, value: float) -> None:
            self.notifications.append((name, value))

        def count(self, name: str, value: float, **labels: str) -> None:
            self.notifications.append((name, value, labels))

        def remove_gauge(self, name: str) -> None:
            self.notifications.append((name,))

    store, telemetry = RecordedMetrics(), RecordedNotifications()
    measure = JobMetrics(store, telemetry)  # type: ignore[arg-type]
    measure()
    measure()
    assert store.since == [None, datetime(2026, 1, 1, tzinfo=UTC)]
    counted = ("oah_jobs_total", 2, {"kind": "requeue", "outcome": "completed"})
    assert telemetry.notifications == [("oah_jobs_queued", 1), ("oah_jobs_running", 3)] * 2 + [counted]
    measure.clear()
    measure()
    assert store.since[-1] is None
