"""Put finished runs back at the end of their sessions' queues and reset their counters.

Short ID lists are handled inline. Longer lists and filters become a job, which stores the selection and then requeues
it in chunks. The relay retries failed Redis enqueues.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from oah.core.model.access.actor import CALLER
from oah.core.model.ids import EpochId, RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import RecoveryState, RunStatus
from oah.core.policy.access.admission import parse_label_filter
from oah.core.policy.access.sign_in import normalize_actor
from oah.errors import InvalidRequest, LeaseError, Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Ids
from oah.ports.store.maintenance.jobs import Job, JobFence, JobQueue
from oah.ports.store.maintenance.requeue import RequeueCount, RequeueFilter, RequeueResult
from oah.ports.store.protocol import AcceptedRun, Store
from oah.services.dispatch.placement import SessionPlacement
from oah.services.maintenance.jobs import ask
from oah.services.runs.submit import enqueue_accepted

KIND = "requeue"
"""Job kind for bulk requeues."""
REQUEUE_BATCH_SIZE = 100
"""Maximum runs requeued inline, and per transaction."""
MAX_REQUEUE_IDS = 10_000
"""Maximum run IDs per request. Filters have no limit."""
_TIMES = ("created_after", "since", "until")
_LATER_FILTERS = ("parent_run_id", "run_class", "pool", "worker", "actor", "search", "labels")
"""Releases before 0.8.0 would ignore these and requeue too much, so a job stores them where those releases fail."""


def requeue(
    store: Store,
    broker: Broker,
    epoch: EpochId | None,
    run_id: RunId,
    workspace_id: WorkspaceId | None,
    *,
    by: str,
    reason: str | None = None,
    continues: bool = False,
) -> AcceptedRun:
    """Requeue one run, which `continues` its earlier turn or gets its input again.

    Raises `NotFound`, `Conflict` (`run_requeue_invalid_status`), or `Unavailable` for SQL failures.
    """
    accepted = store.requeues.requeue(run_id, workspace_id, by=by, reason=reason, continues=continues)
    _enqueue(broker, store, epoch, [accepted])
    return accepted


@dataclass(frozen=True, slots=True, kw_only=True)
class BulkRequeue:
    """Requeues many runs for one caller, either inline or through a job. A dry run changes nothing."""

    store: Store
    broker: Broker
    jobs: JobQueue
    ids: Ids
    epoch: Callable[[], EpochId | None]
    workspace_id: WorkspaceId | None
    by: str
    reason: str | None

    def by_ids(self, run_ids: Sequence[RunId], *, dry_run: bool) -> Job | list[RequeueResult]:
        """Return one result per distinct run, or a job if more than `REQUEUE_BATCH_SIZE` runs must be requeued."""
        distinct = list(dict.fromkeys(run_ids))
        if len(distinct) > REQUEUE_BATCH_SIZE and not dry_run:
            return self._start_job(run_ids=distinct)
        results: list[RequeueResult] = []
        for start in range(0, len(distinct), REQUEUE_BATCH_SIZE):
            batch = distinct[start : start + REQUEUE_BATCH_SIZE]
            results += self.store.requeues.requeue_runs(
                batch, self.workspace_id, by=self.by, reason=self.reason, dry_run=dry_run
            )
        _enqueue(
            self.broker, self.store, self.epoch(), [each.accepted for each in results if each.accepted is not None]
        )
        return results

    def by_filter(self, where: RequeueFilter, *, dry_run: bool) -> Job | RequeueCount:
        """Start a job for the matching runs, or count them in a dry run. Raises `InvalidRequest`."""
        return self.store.requeues.count_requeue(validate_filter(where)) if dry_run else self._start_job(where=where)

    def _start_job(self, *, run_ids: Sequence[RunId] = (), where: RequeueFilter | None = None) -> Job:
        return create_requeue_job(
            self.store,
            self.jobs,
            self.ids,
            workspace_id=self.workspace_id,
            run_ids=run_ids,
            where=where,
            by=self.by,
            reason=self.reason,
        )


def create_requeue_job(
    store: Store,
    queue: JobQueue,
    ids: Ids,
    *,
    workspace_id: WorkspaceId | None,
    by: str,
    run_ids: Sequence[RunId] = (),
    where: RequeueFilter | None = None,
    reason: str | None = None,
) -> Job:
    """Create a job that requeues runs by ID or filter.

    `workspace_id` limits both the job's visibility and the runs it may change. Raises `InvalidRequest`.
    """
    if len(run_ids) > MAX_REQUEUE_IDS:
        raise InvalidRequest(f"at most {MAX_REQUEUE_IDS} run ids are allowed per request", hint="use a filter")
    arguments: dict[str, Any] = {"reason": reason}
    if where is None:
        arguments["run_ids"] = list(run_ids)
    else:
        stored = serialize_filter(validate_filter(where))
        arguments["selection" if stored.keys() & _LATER_FILTERS else "filter"] = stored
    return ask(store, queue, ids, KIND, workspace_id=workspace_id, arguments=arguments, by=by)


def build_filter(fields: Mapping[str, Any], workspace_id: WorkspaceId | None, *, caller: str) -> RequeueFilter:
    """Convert a request's filter, whose IDs are complete. Raises `InvalidRequest`."""
    if empty := [name for name in ("q", "actor", "pool", "worker") if not fields.get(name, name).strip()]:
        raise InvalidRequest(f"the filter {empty[0]} is empty")
    actor = fields.get("actor")
    status = fields.get("status", RequeueFilter().status)
    return RequeueFilter(
        workspace_id=workspace_id,
        session_id=fields.get("session"),
        parent_run_id=fields.get("parent"),
        status=tuple(map(RunStatus, [status] if isinstance(status, str) else status)),
        recovery_state=RecoveryState(fields["recovery_state"]) if "recovery_state" in fields else None,
        labels=tuple(map(parse_label_filter, fields.get("label", ()))),
        actor=caller if actor == CALLER else actor and normalize_actor(actor),
        search=fields.get("q", "").strip() or None,
        **{name: fields.get(name) for name in ("agent", "error_code", "run_class", "pool", "worker", *_TIMES)},
    )


def validate_filter(where: RequeueFilter) -> RequeueFilter:
    """Raise `InvalidRequest` unless the filter selects only failed, timed-out or cancelled runs."""
    if where == RequeueFilter(workspace_id=where.workspace_id):
        raise InvalidRequest("the filter is empty", hint="specify at least a status: failed, timed_out or cancelled")
    invalid = [status for status in where.status if not status.terminal or status is RunStatus.COMPLETED]
    if invalid or not where.status:
        names = ", ".join(invalid) or "no status"
        raise InvalidRequest(
            f"a filter cannot requeue {names}",
            code="run_requeue_invalid_status",
            hint="completed runs can only be requeued by id",
        )
    return where


def serialize_filter(where: RequeueFilter) -> dict[str, Any]:
    """Serialize a filter for a job's arguments."""
    timestamps = {name: getattr(where, name) for name in _TIMES}
    return {
        "workspace_id": where.workspace_id,
        "session_id": where.session_id,
        "agent": where.agent,
        "status": [status.value for status in where.status],
        "error_code": where.error_code,
        "recovery_state": where.recovery_state and where.recovery_state.value,
        **{name: timestamp and timestamp.isoformat() for name, timestamp in timestamps.items()},
        **{name: value for name in _LATER_FILTERS if (value := getattr(where, name))},
    }


def parse_filter(kept: Mapping[str, Any]) -> RequeueFilter:
    """Parse a filter from a job's arguments."""

    def timestamp(name: str) -> datetime | None:
        return datetime.fromisoformat(kept[name]) if kept.get(name) else None

    workspace_id, session_id, state = kept.get("workspace_id"), kept.get("session_id"), kept.get("recovery_state")
    return RequeueFilter(
        workspace_id=None if workspace_id is None else WorkspaceId(workspace_id),
        session_id=None if session_id is None else SessionId(session_id),
        agent=kept.get("agent"),
        status=tuple(RunStatus(status) for status in kept["status"]),
        error_code=kept.get("error_code"),
        recovery_state=None if state is None else RecoveryState(state),
        created_after=timestamp("created_after"),
        since=timestamp("since"),
        until=timestamp("until"),
        **{name: kept.get(name) for name in _LATER_FILTERS if name != "labels"},
        labels=tuple((key, value) for key, value in kept.get("labels", ())),
    )


LISTED = "listed"
"""Job cursor value that marks the selection as complete. Earlier values are store cursors."""


@dataclass(frozen=True, slots=True)
class RequeueJobHandler:
    """Job handler that stores the selection page by page, then requeues it in chunks.

    If `broker` is None, enqueueing is left to the relay.
    """

    store: Store
    broker: Broker | None
    epoch: Callable[[], EpochId | None]

    def __call__(self, job: Job, fence: JobFence) -> bool:
        """Process one page or chunk. Raises `Unavailable` or `LeaseError` (`job_lost`)."""
        if job.cursor != LISTED:
            self._store_selection(job, fence)
            return False
        accepted = self.store.requeues.requeue_items(
            fence, job.workspace_id, by=job.created_by, reason=job.arguments.get("reason"), limit=REQUEUE_BATCH_SIZE
        )
        if accepted is None:
            return True
        if self.broker is not None:
            _enqueue(self.broker, self.store, self._epoch(), accepted)
        return False

    def _store_selection(self, job: Job, fence: JobFence) -> None:
        if (stored := job.arguments.get("filter") or job.arguments.get("selection")) is not None:
            self.store.requeues.stage_requeue_by_filter(fence, parse_filter(stored), last=LISTED)
            return
        run_ids = [RunId(run_id) for run_id in job.arguments["run_ids"]]
        self.store.requeues.stage_requeue_by_ids(fence, run_ids, job.workspace_id, last=LISTED)

    def _epoch(self) -> EpochId | None:
        try:
            return self.epoch()
        except (LeaseError, Unavailable):
            return None


def _enqueue(broker: Broker, store: Store, epoch: EpochId | None, accepted: Sequence[AcceptedRun]) -> None:
    if not accepted:
        return
    try:
        enqueued_epoch = enqueue_accepted(broker, store, epoch, accepted)
        if enqueued_epoch is not None:  # enqueueing alone does not clear a retry backoff hold
            places, sessions = SessionPlacement(store, broker), {each.run.session_id for each in accepted}
            places.put(enqueued_epoch, store.queues.get_queued_sessions(list(sessions), enqueued_epoch))
            places.mark_enqueued(enqueued_epoch, [each.run.id for each in accepted])
    except (Unavailable, LeaseError):
        return  # committed; the relay and reconciliation will update Redis
