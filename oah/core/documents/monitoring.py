"""Response documents for queue health, diagnosis and recovery."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from oah.core.documents.fleet import (
    Pool,
)
from oah.core.documents.runs import (
    Run,
    WaitReason,
)
from oah.core.documents.scalars import Timestamp


class QueueWait(TypedDict):
    """Recent queue waits of one run class."""

    startedCount: Annotated[int, "Runs started within the window."]
    p50Ms: Annotated[int | None, "Median wait."]
    p95Ms: Annotated[int | None, "95th percentile of waits."]
    readySessionCount: Annotated[int, "Sessions that are ready now."]
    oldestReadyMs: Annotated[int | None, "Longest current wait."]


# `class` is a keyword, so this field needs the functional syntax.
_LaneDepthClass = TypedDict("_LaneDepthClass", {"class": Annotated[str, "Scheduling class."]})


class LaneDepth(_LaneDepthClass):
    """The ready sessions of one lane and class."""

    lane: Annotated[str, "Pool and agent."]
    sessions: Annotated[int, "Number of ready sessions."]
    capped: Annotated[int, "Sessions held back by a cap or pause."]
    oldest_seconds: Annotated[float | None, "Longest current wait."]


class QueueHealth(TypedDict):
    """A snapshot of the queue. Local workers are those embedded in the responding process."""

    readySessionCount: Annotated[int, "Ready sessions that a live worker could take."]
    readyQueueDepth: Annotated[int, "Eligible runs of ready sessions."]
    uniqueReadySessionCount: Annotated[int, "All ready sessions."]
    subagentReadySessionCount: Annotated[int, "Ready sessions with a child run next."]
    subagentReadyQueueDepth: Annotated[int, "Eligible child runs."]
    lockedReadySessionCount: Annotated[int, "Owned sessions with eligible runs."]
    staleReadySessionCount: Annotated[int, "Ready sessions that had nothing to start."]
    cappedReadySessionCount: Annotated[int, "Ready sessions held back by a cap or pause."]
    oldestSchedulableReadyAgeMs: Annotated[int | None, "Longest wait of a session that could start."]
    busyWorkers: Annotated[int, "Local workers with active runs."]
    idleWorkers: Annotated[int, "Local workers without active runs."]
    slotCapacity: Annotated[int, "Slots of local workers."]
    busySlots: Annotated[int, "Occupied local slots."]
    idleSlots: Annotated[int, "Free local slots."]
    globalActiveWorkers: Annotated[int, "All live workers."]
    globalBusyWorkers: Annotated[int, "All workers with active runs."]
    remoteActiveWorkers: Annotated[int, "Live workers in other processes."]
    remoteBusyWorkers: Annotated[int, "Busy workers in other processes."]
    globalSlotCapacity: Annotated[int, "Slots of all workers."]
    globalBusySlots: Annotated[int, "Occupied slots of all workers."]
    availableIdleCapacity: Annotated[int, "Free slots that can take a run."]
    readySessionsPerActiveWorker: Annotated[float | None, "Ready sessions per live worker."]
    subagentReserveTarget: Annotated[int, "Free slots wanted for child runs."]
    subagentReserveDeficit: Annotated[int, "Slots missing from that target."]
    leasedSessionCount: Annotated[int, "Sessions leased to a worker."]
    dueRunCount: Annotated[int, "Runs scheduled for later."]
    heldSessionCount: Annotated[int, "Sessions on hold."]
    activeSessionCount: Annotated[int, "Sessions with an active run."]
    staleOwnerCount: Annotated[int, "Sessions whose worker is unresponsive."]
    runs: Annotated[dict[str, int], "Number of runs by status."]
    queueWaitWindowSeconds: Annotated[float, "Period that `queueWait` covers."]
    queueWait: Annotated[dict[str, QueueWait], "Recent waits by run class."]
    lanes: Annotated[list[LaneDepth], "Lanes with ready sessions."]
    pools: Annotated[list[Pool], "Load of each pool."]


class QueueScan(TypedDict):
    """One page of a comparison between SQL and Redis."""

    part: Annotated[Literal["sessions", "owners", "ready"], "Phase of the scan."]
    looked: Annotated[int, "Entries checked."]
    faults: Annotated[dict[str, list[str]], "Affected sessions by kind of fault."]
    repaired: Annotated[list[str], "Sessions that were repaired."]
    reconciled: Annotated[int, "Sessions sent to Redis again."]
    next_cursor: Annotated[str | None, "Cursor of the next page; null on the last."]


class SessionOwner(TypedDict):
    """A session's owner according to SQL."""

    worker_id: Annotated[str, "ID of the worker."]
    parked: Annotated[bool, "Whether the worker only keeps a warm agent."]
    mark_age_seconds: Annotated[float, "Time since the worker last confirmed ownership."]
    run_id: Annotated[str | None, "The active run."]


# `class` is a keyword, so this field needs the functional syntax.
_SessionPlacementClass = TypedDict("_SessionPlacementClass", {"class": Annotated[str | None, "Scheduling class."]})


class SessionPlacement(_SessionPlacementClass):
    """A session's state in Redis."""

    place: Annotated[str, "`idle`, `ready`, `leased`, `parked` or `held`."]
    worker_id: Annotated[str | None, "Holder of the lease."]
    lease_seconds: Annotated[float | None, "Remaining lease time."]


class SessionDispatch(TypedDict):
    """A session's dispatch state in both stores."""

    session_id: Annotated[str, "ID of the session."]
    owner: Annotated[SessionOwner | None, "Owner in SQL."]
    broker: Annotated[SessionPlacement | None, "Placement in Redis."]


class StalledWork(TypedDict):
    """A session or run that is not making progress."""

    session_id: Annotated[str, "ID of the session."]
    run_id: Annotated[str | None, "The affected run."]
    worker_id: Annotated[str | None, "The responsible worker."]
    seconds: Annotated[float, "Duration of the stall."]
    wait_reason: NotRequired[Annotated[WaitReason, "Why the run is waiting."]]


class UnservedLane(TypedDict):
    """A lane that has work but no worker."""

    lane: Annotated[str, "Pool and agent."]
    sessions: Annotated[int, "Number of ready sessions."]
    withdrawn: Annotated[dict[str, Any], "Why workers stopped serving the profile."]


class PoolOutcomes(TypedDict):
    """A pool's runs that finished in the last 15 minutes, among the deployment's latest 2,000."""

    pool: Annotated[str, "Name of the pool."]
    finished: Annotated[int, "Number of runs, without the cancelled ones."]
    errors: Annotated[dict[str, int], "Number of failed and timed-out runs by error code."]
    failing: Annotated[bool, "Whether many runs failed because of a worker or a dependency."]


class ConnectionSlots(TypedDict):
    """The connections of a PostgreSQL server."""

    used: Annotated[int, "Open connections of all applications."]
    allowed: Annotated[int, "`max_connections` without the reserved ones."]
    pooler: Annotated[bool, "Whether OAH connects through a pooler."]


class WorkHealth(TypedDict):
    """Signs of trouble that the queue does not show."""

    pools: Annotated[list[PoolOutcomes], "Recent outcomes by pool."]
    rate_limited_runs: Annotated[int, "Runs that started over a minute ago and wait for a model provider."]
    connections: Annotated[ConnectionSlots | None, "PostgreSQL's connections; admin keys only."]


class Diagnosis(TypedDict):
    """A report of stalled work."""

    leader: Annotated[bool, "Whether a leader is elected."]
    broker_away: Annotated[bool, "Whether Redis is unavailable."]
    silent: Annotated[list[StalledWork], "Sessions with an unresponsive worker."]
    unheeded: Annotated[list[StalledWork], "Overdue cancellations."]
    unkillable: Annotated[list[StalledWork], "Sessions held for a process that could not be killed."]
    undelivered: Annotated[list[StalledWork], "Sessions with overdue messages."]
    waiting: Annotated[list[StalledWork], "Eligible runs that have waited long."]
    waiting_reasons: Annotated[dict[str, int], "Number of those runs by wait reason."]
    oldest_waiting_seconds: Annotated[float, "Longest of those waits."]
    unplaced: Annotated[list[str], "Sessions with work that are missing from Redis."]
    unserved_lanes: Annotated[list[UnservedLane], "Lanes without workers; admin keys only."]
    truncated: Annotated[list[str], "Names of the lists that reached the limit."]
    health: NotRequired[Annotated[WorkHealth, "Recent failures and database connections."]]


class HeldRuns(TypedDict):
    """The runs that a circuit breaker holds."""

    runs: Annotated[int, "Number of runs."]
    since: Annotated[Timestamp, "Arrival of the run that has waited longest."]
    until: Annotated[Timestamp, "End of the first hold. That run then starts, unless a pause keeps it queued."]


class CurrentProblem(TypedDict):
    """A current fault that needs a person."""

    kind: Annotated[str, "Kind of problem, such as `rejected_key`. Later releases may add kinds."]
    cause: Annotated[str | None, "The error code, wait reason or resource behind it."]
    culprit: Annotated[str | None, "Name of the worker, workspace, secret, repository, profile, pool or session."]
    workspace: Annotated[str | None, "Name of the workspace, if only one is affected."]
    pool: Annotated[str | None, "Name of the pool, if only one is affected."]
    since: Annotated[Timestamp | None, "Start of the problem, if it is known."]
    runs: Annotated[int, "Number of runs that have failed or are waiting because of it."]
    summary: Annotated[str, "A short description for a person."]
    commands: Annotated[list[str], "Commands that cure it and requeue its runs, in order."]
    severity: NotRequired[Annotated[str, "`warning`, or `error` if it makes `oah doctor` exit with 1."]]
    checks: NotRequired[Annotated[dict[str, str], "The checks of `oah doctor` that report it, with their severities."]]
    held: NotRequired[Annotated[HeldRuns | None, "The runs that a circuit breaker holds because of it."]]


class ClosedBreaker(TypedDict):
    """A circuit breaker that an operator has closed."""

    id: Annotated[str, "ID of the breaker."]


class ReleasedSuspects(TypedDict):
    """The suspects that an operator has released."""

    runs: Annotated[int, "Number of runs that are no longer suspects."]


class ReasonCount(TypedDict):
    """The frequency of a recovery reason."""

    reason: Annotated[str, "Recovery reason."]
    count: Annotated[int, "Number of runs."]


class RecoveryOverview(TypedDict):
    """Recovery statistics."""

    counts: Annotated[dict[str, int], "Number of runs by recovery state."]
    quarantined: Annotated[list[Run], "A sample of quarantined runs."]
    oldest_quarantined_at: Annotated[Timestamp | None, "Time of the oldest quarantine."]
    newest_quarantined_at: Annotated[Timestamp | None, "Time of the latest quarantine."]
    newest_recovered_at: Annotated[Timestamp | None, "Time of the latest recovery."]
    reasons: Annotated[list[ReasonCount], "The ten most common reasons."]
    stale_owner_count: Annotated[int, "Sessions whose worker is unresponsive."]
