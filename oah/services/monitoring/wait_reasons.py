"""Explain why runs are waiting and find stuck work. Queries are read-only and batched across runs."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

from oah.core.model.dispatch.epoch import EpochState
from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.worker import WorkerReport, WorkerState
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import Run, RunStatus, Step
from oah.core.model.runs.step import MESSAGE_WAIT
from oah.core.model.sessions.session import Placement
from oah.core.model.storage.checkpoint import ASLEEP_KEY
from oah.core.policy.monitoring import wait_reasons as waiting
from oah.core.policy.monitoring.wait_reasons import WaitCode, WaitReason
from oah.errors import LeaseError, OahError, Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.broker.types import BrokerQueueStats, LaneDepth
from oah.ports.store.monitoring.wait_reasons import Diagnosis, StuckItem, WaitDetails, WaitReasonStore
from oah.ports.store.protocol import RecoveryStore
from oah.ports.store.runs.steps import StepStore

MAX_STOP_DURATION = timedelta(seconds=20)
"""Longest time a worker needs to stop a run: 5 s each for the interrupt key, SIGINT and SIGTERM, plus the kill."""
LONG_WAIT = timedelta(minutes=1)
"""Runs that have been eligible for longer than this appear in the diagnosis."""


@dataclass(frozen=True, slots=True)
class DispatchState:
    """A snapshot of broker state, shared by all runs being explained."""

    workers: tuple[WorkerReport, ...] = ()
    unavailable: bool = False
    rebuilding: bool = False
    leader: bool = True


def read_dispatch_state(broker: Broker) -> DispatchState:
    """Read the epoch state, workers and leader. An outage is reported in the result."""
    try:
        broker.check()
        view = broker.read_epoch()
        rebuilding = view.state is not EpochState.OPEN
        return DispatchState(
            tuple(broker.list_recent_workers()), rebuilding=rebuilding, leader=broker.leader() is not None
        )
    except Unavailable:
        return DispatchState(unavailable=True)


def get_wait_reasons(
    wait_reason_store: WaitReasonStore,
    step_store: StepStore,
    read_state: Callable[[], DispatchState],
    runs: Sequence[Run],
) -> dict[RunId, WaitReason]:
    """Return the wait reason of each run that is queued or waiting.

    Queued runs cost two SQL statements and one broker snapshot in total. Runs waiting for an answer cost one more
    statement, and so do running ones.
    """
    found: dict[RunId, WaitReason] = {}
    open_steps = step_store.get_open_waits([run.id for run in runs if run.status is RunStatus.WAITING_TOOL])
    for run in runs:
        if run.status is RunStatus.WAITING_TOOL:
            reason = waiting.find_wait_reason(waiting.WaitingRunView(status=run.status, lane=_NO_LANE))
            assert reason is not None
            step = open_steps.get(run.id)
            found[run.id] = reason if step is None else _add_step_details(reason, step)
    running = [run.id for run in runs if run.status is RunStatus.RUNNING]
    for run_id, wait in (wait_reason_store.get_provider_waits(running) if running else {}).items():
        message = "waiting for the model provider's rate limit" + (f": {wait.message}" if wait.message else "")
        found[run_id] = WaitReason(WaitCode.PROVIDER_RATE_LIMIT, message, {"until": wait.until})
    queued = [run.id for run in runs if run.status is RunStatus.QUEUED]
    return {**found, **_explain_queued_runs(wait_reason_store, read_state, queued)}


def _explain_queued_runs(
    store: WaitReasonStore, read_state: Callable[[], DispatchState], queued: Sequence[RunId]
) -> dict[RunId, WaitReason]:
    """Return wait reasons for the runs that are still queued."""
    facts = store.get_wait_details(queued) if queued else {}
    if not facts:
        return {}
    return _explain_waits(facts, read_state())


def _add_step_details(reason: WaitReason, step: Step) -> WaitReason:
    """Add the waiting step's details to a reason. An answered question waits only for a slot."""
    data = {"asked": step.name, "since": step.at}
    if "children" in step.data:
        awaited = "another agent" if MESSAGE_WAIT in step.data else "its child runs to finish"
        return WaitReason(WaitCode.WAITING_CHILDREN, f"waiting for {awaited}", {"since": step.at})
    if "answer" in step.data:
        return replace(reason, message="answered; resumes when its worker has a free slot", data=data)
    if ASLEEP_KEY in step.data:
        return replace(reason, message="asleep until the agent's question is answered", data={**data, "asleep": True})
    return replace(reason, data=data)


def get_open_question(store: StepStore, run: Run) -> Step | None:
    """Return the agent's open question, if any."""
    if run.status is not RunStatus.WAITING_TOOL:
        return None
    step = store.get_open_waits([run.id]).get(run.id)
    return step if step is not None and "question" in step.data else None


_NO_LANE = Lane("none", "none")


def _explain_waits(runs: Mapping[RunId, WaitDetails], at: DispatchState) -> dict[RunId, WaitReason]:
    views = [
        waiting.WaitingRunView(
            status=RunStatus.QUEUED,
            lane=facts.lane,
            workspace_id=facts.workspace_id,
            deferred=facts.deferred,
            due_at=facts.due_at,
            retried=facts.retried,
            failed_attempts=facts.failed_attempts,
            suspect=facts.suspect,
            cleared=facts.cleared,
            subagent=facts.subagent,
            home=facts.home,
            warm_worker=facts.warm_worker,
            new_workers=facts.new_workers,
            holds=facts.holds,
            breaker=facts.breaker,
            worker_breakers=facts.worker_breakers,
            before=facts.before,
            predecessor=facts.predecessor,
            pause=facts.pause,
            over_budget_until=facts.over_budget_until,
            caps=facts.caps,
            workers=at.workers,
            broker_unavailable=at.unavailable,
            rebuilding=at.rebuilding,
            leader=at.leader,
        )
        for facts in runs.values()
    ]
    return dict(zip(runs, waiting.explain_queued_runs(views), strict=True))


@dataclass(frozen=True, slots=True)
class QueueDiagnosis:
    """Stuck work, wait reasons and lanes without workers."""

    found: Diagnosis
    reasons: dict[RunId, WaitReason]
    unserved: dict[Lane, int]
    """Ready session counts for lanes whose workers are all absent, cordoned or draining."""
    leader: bool
    broker_unavailable: bool
    withdrawn: Mapping[Lane, Mapping[str, int]] = frozendict()
    """For each unserved lane, the number of workers that withdrew its profile, by reason."""
    details: Mapping[RunId, WaitDetails] = frozendict()
    """The facts behind `reasons`."""
    claimable_lanes: frozenset[Lane] = frozenset()
    """Lanes with a ready session that no cap or pause blocks."""
    unplaced: tuple[SessionId, ...] = ()
    """Sessions with waiting runs that are missing from Redis although nothing blocks them."""

    @property
    def reason_counts(self) -> tuple[tuple[str, int], ...]:
        """Wait reason counts, most frequent first."""
        return tuple(Counter(str(reason.code) for reason in self.reasons.values()).most_common())


def diagnose(
    wait_reason_store: WaitReasonStore,
    recovery_store: RecoveryStore,
    broker: Broker,
    workspace_id: WorkspaceId | None,
    *,
    lease: timedelta,
    waiting_for: timedelta = LONG_WAIT,
    limit: int = 20,
    at: DispatchState | None = None,
    stats: BrokerQueueStats | None = None,
) -> QueueDiagnosis:
    """Find stuck work and explain long waits.

    Callers may pass a broker snapshot and queue statistics that they have just read. Raises `Unavailable` if SQL is
    down. If Redis is down, its details are omitted.
    """
    found = wait_reason_store.find_stuck(
        workspace_id, lease=lease, unheeded_for=MAX_STOP_DURATION + lease, waiting_for=waiting_for, limit=limit
    )
    at = at or read_dispatch_state(broker)
    waits = wait_reason_store.get_wait_details([each.run_id for each in found.waiting if each.run_id is not None])
    reasons = _explain_waits(waits, at)
    # Skip runs that were started, cancelled or held between the two queries.
    still_waiting = tuple(each for each in found.waiting if each.run_id in waits)
    try:
        depths = () if at.unavailable else (stats or broker.queue_stats()).ready
    except OahError:
        depths = ()
    unserved = find_unserved_lanes(depths, at.workers)
    return QueueDiagnosis(
        found=replace(found, waiting=still_waiting),
        reasons=reasons,
        details=waits,
        unserved=unserved,
        claimable_lanes=frozenset(depth.lane for depth in depths if depth.sessions > depth.capped),
        withdrawn={lane: waiting.count_withdrawals(at.workers, lane) for lane in unserved},
        leader=at.leader,
        broker_unavailable=at.unavailable,
        unplaced=() if at.unavailable else _find_unplaced(recovery_store, broker, still_waiting, reasons),
    )


_NOT_READY_CODES = frozenset({WaitCode.SESSION_HELD, WaitCode.CIRCUIT_OPEN, WaitCode.BEHIND_RUN, WaitCode.REBUILDING})
"""Wait reasons that explain a session's absence from the ready sets."""


def _find_unplaced(
    store: RecoveryStore, broker: Broker, waiting: Sequence[StuckItem], reasons: Mapping[RunId, WaitReason]
) -> tuple[SessionId, ...]:
    session_ids = [
        each.session_id for each in waiting if each.run_id and reasons[each.run_id].code not in _NOT_READY_CODES
    ]
    epoch = store.current_epoch() if session_ids else None
    if epoch is None:
        return ()
    try:
        return tuple(view.session_id for view in broker.get_leases(epoch, session_ids) if view.place is Placement.IDLE)
    except Unavailable, LeaseError:
        return ()


def serialize_diagnosis(explained: QueueDiagnosis) -> dict[str, Any]:
    """Convert a diagnosis to JSON-compatible values for the API and `oah doctor`."""
    found = explained.found
    names = ("silent", "unheeded", "unkillable", "undelivered")
    lists = {name: [_serialize_stuck(each) for each in getattr(found, name)] for name in names}
    waiting = [
        {**_serialize_stuck(each), "wait_reason": _serialize_reason(explained.reasons[each.run_id])}
        for each in found.waiting
        if each.run_id
    ]
    return {
        "leader": explained.leader,
        "broker_away": explained.broker_unavailable,
        **lists,
        "waiting": waiting,
        "waiting_reasons": dict(explained.reason_counts),
        "oldest_waiting_seconds": max((each["seconds"] for each in waiting), default=0.0),
        "unplaced": list(explained.unplaced),
        "unserved_lanes": [
            {"lane": str(lane), "sessions": sessions, "withdrawn": dict(explained.withdrawn.get(lane, {}))}
            for lane, sessions in sorted(explained.unserved.items())
        ],
        "truncated": sorted(found.truncated),
    }


def _serialize_stuck(stuck: StuckItem) -> dict[str, Any]:
    seconds = stuck.age.total_seconds()
    return {
        "session_id": stuck.session_id,
        "run_id": stuck.run_id,
        "worker_id": stuck.worker_id,
        "seconds": seconds,
    }


def _serialize_reason(reason: WaitReason) -> dict[str, str]:
    return {"code": str(reason.code), "message": reason.message}


def find_unserved_lanes(depths: Sequence[LaneDepth], workers: Sequence[WorkerReport]) -> dict[Lane, int]:
    """Count the ready sessions in each lane that no available worker serves."""
    available = [
        each for each in workers if each.state is not WorkerState.STOPPING and not (each.cordoned or each.draining)
    ]
    found: dict[Lane, int] = {}
    for depth in depths:
        if depth.sessions and not any(worker.serves(depth.lane) for worker in available):
            found[depth.lane] = found.get(depth.lane, 0) + depth.sessions
    return found
