"""Response documents for workers, pools, pauses and rollouts."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from oah.core.documents.scalars import Timestamp


class Agent(TypedDict):
    """An agent profile."""

    name: Annotated[str, "Name to use when creating a session."]
    workers: Annotated[int, "Number of live workers that serve it."]
    options: Annotated[list[str], "The portable options that it supports, if the API has its profile."]
    recommended: Annotated[bool, "Whether it is the best profile for its program."]
    has_model: NotRequired[Annotated[bool | None, "Whether a model reads its input; null without the profile."]]
    steers: NotRequired[Annotated[bool | None, "Whether it accepts text during a turn; null without the profile."]]


class Cordon(TypedDict):
    """An operator's order that a worker take no new runs."""

    by: Annotated[str, "Actor that set the cordon."]
    at: Annotated[Timestamp, "When it was set."]
    until: Annotated[Timestamp | None, "When it expires; null if never."]


class WorkerCordon(Cordon):
    """A cordon and the worker it applies to."""

    name: Annotated[str, "Name of the worker."]
    host: Annotated[str, "Host of the worker."]
    pool: Annotated[str, "Name of the worker pool."]
    worker_id: Annotated[str, "ID of the worker."]
    alive: Annotated[bool, "Whether the worker is running."]


class SessionResources(TypedDict):
    """A session's current use of its worker."""

    session_id: Annotated[str, "ID of the session."]
    memory_bytes: Annotated[int, "Resident memory of its processes."]
    processes: Annotated[int, "Number of its processes."]


class WorkerProtection(TypedDict):
    """The protections that a worker can enforce on its host."""

    isolation: Annotated[str | None, "Mechanism that hides OAH's data and other sessions from agents; null if none."]
    gap: Annotated[str | None, "Why isolation is missing or incomplete, and how to fix that."]
    allowed_hosts: Annotated[bool, "Whether it can enforce a session's host list."]
    agent_sandbox: Annotated[bool | None, "Whether agent programs can start their own sandbox; null if untested."]
    private_processes: Annotated[bool | None, "Whether each agent sees only its own processes; null if unknown."]
    single_use: Annotated[bool, "Whether it serves only one session."]


class Worker(TypedDict):
    """A worker's latest heartbeat."""

    id: Annotated[str, "ID, which changes on restart."]
    name: Annotated[str, "Name, which survives a restart."]
    host: Annotated[str, "Host name."]
    pid: Annotated[int, "Process ID."]
    pool: Annotated[str, "Name of the worker pool."]
    state: Annotated[Literal["starting", "idle", "busy", "stopping"], "Current state."]
    slots: Annotated[int, "Current number of slots."]
    slots_max: Annotated[int, "Maximum number of slots."]
    busy: Annotated[int, "Number of active runs."]
    weight: Annotated[int, "Slots that the active runs occupy."]
    weights: Annotated[dict[str, int], "Slots per run, by profile."]
    pressure: Annotated[list[str], "Overloaded resources and failed checks that block new runs."]
    parked: Annotated[int, "Number of warm agents."]
    profiles: Annotated[list[str], "Agent profiles that it serves."]
    withdrawn: Annotated[dict[str, str], "Profiles that it cannot serve, with the reasons."]
    version: Annotated[str, "OAH version."]
    version_skew: Annotated[bool, "Whether the version differs from the API's."]
    cordoned: Annotated[bool, "Whether it refuses new runs."]
    cordon: Annotated[Cordon | None, "The operator's cordon."]
    draining: Annotated[bool, "Whether it is draining."]
    drain_deadline: NotRequired[Annotated[Timestamp | None, "Deadline of its drain command; null without one."]]
    drain_then: NotRequired[Annotated[Literal["wait", "requeue", "fail"] | None, "Action at that deadline."]]
    embedded: Annotated[bool, "Whether it runs inside an API process."]
    started_at: Annotated[Timestamp, "Start time."]
    last_seen_at: Annotated[Timestamp | None, "Time of the latest heartbeat."]
    cpu_percent: Annotated[float | None, "CPU usage."]
    rss_bytes: Annotated[int | None, "Resident memory."]
    memory_ratio: Annotated[float | None, "Fraction of memory in use."]
    load_ratio: Annotated[float | None, "Load average per core."]
    disk_ratio: Annotated[float | None, "Fraction of disk space in use."]
    protection: NotRequired[Annotated[WorkerProtection | None, "Null for workers before release 0.5.0."]]
    use: NotRequired[
        Annotated[
            Literal["fresh", "serving", "delegating", "unsaved", "spent"] | None,
            "Stage of a single-use worker; null for a shared one.",
        ]
    ]
    session_resources: Annotated[list[SessionResources] | None, "Largest first; null without an admin key."]
    sessions: Annotated[dict[str, Any] | None, "Sessions that it owns; null without an admin key."]


class WorkerCommand(TypedDict):
    """A command accepted for a worker."""

    id: Annotated[str, "ID of the worker."]
    name: Annotated[str, "Name of the worker."]
    command: Annotated[Literal["cordon", "uncordon", "drain"], "The accepted command."]
    alive: NotRequired[Annotated[bool, "Whether the worker is running."]]


class PoolCommand(TypedDict):
    """A command accepted for the workers of a pool."""

    pool: Annotated[str, "Name of the worker pool."]
    workers: Annotated[list[str], "IDs of the affected live workers."]
    command: Annotated[Literal["cordon", "uncordon", "drain"], "The accepted command."]
    gone: NotRequired[Annotated[list[str], "Names of affected workers that have exited."]]


class PoolLoad(TypedDict):
    """The work and capacity of a pool, in slots."""

    pool: Annotated[str, "Name of the worker pool."]
    ready: Annotated[int, "Work that could start now."]
    running: Annotated[int, "Work in progress."]
    waiting: Annotated[int, "Runs that wait for input or children."]
    slots: Annotated[int, "Capacity of the workers."]


class PoolMetric(PoolLoad):
    """A pool's load for an autoscaler."""

    value: Annotated[int, "Ready plus running work, plus blocked slots; 0 only if the pool can stop safely."]


class Pool(PoolLoad):
    """A group of workers that scale together."""

    load: Annotated[int, "Ready plus running work, plus blocked slots."]
    subagent_ready: Annotated[int, "Ready work from child runs."]
    capped: Annotated[int, "Work held back by a cap or pause."]
    unserved: Annotated[int, "Work for profiles that no worker serves."]
    bound: Annotated[int, "Work that must run on a particular host."]
    workers: Annotated[int, "Number of live workers."]
    cordoned: Annotated[int, "Workers that are cordoned or draining."]
    pressed: Annotated[int, "Workers under resource pressure."]
    idle_slots: Annotated[int, "Free slots."]
    blocked: Annotated[int, "Idle slots that their workers cannot fill, such as for lack of memory."]
    desired: Annotated[int | None, "Number of workers that the scaler wants."]
    oldest_wait_seconds: Annotated[float, "Longest current wait."]
    wait_p50_seconds: Annotated[float | None, "Median recent wait."]
    wait_p95_seconds: Annotated[float | None, "95th percentile of recent waits."]
    sure: Annotated[bool, "Whether the load is reliable."]
    doubts: Annotated[list[str], "Why the load may be too low."]


class ScaleDecision(TypedDict):
    """A decision to resize a pool."""

    id: Annotated[str, "ID of the decision."]
    at: Annotated[Timestamp, "Time of the decision."]
    pool: Annotated[str, "Name of the worker pool."]
    target: Annotated[str, "Workload that is scaled."]
    holder: Annotated[str, "Controller that decided."]
    current: Annotated[int, "Size before the decision."]
    desired: Annotated[int, "Requested size."]
    reason: Annotated[str, "Reason, such as `scale_up`."]
    outcome: Annotated[str, "Result, such as `scaled` or `held`."]
    inputs: Annotated[dict[str, Any], "Measurements behind the decision."]
    detail: Annotated[dict[str, Any], "Details of the result."]
    going: Annotated[dict[str, dict[str, Any]], "Workers being removed, by name."]


class PoolDetail(Pool):
    """A pool with its workers and scaling history."""

    members: Annotated[list[Worker], "Live workers."]
    decisions: Annotated[list[ScaleDecision], "Recent decisions, newest first."]


class Epoch(TypedDict):
    """The generation of the queue data in Redis."""

    id: Annotated[str | None, "Epoch recorded in SQL."]
    broker_id: Annotated[str | None, "Epoch recorded in Redis."]
    state: Annotated[str | None, "`open` or `rebuilding`."]
    schema: Annotated[int | None, "Version of the Redis key layout."]
    open_for_seconds: Annotated[float | None, "Time since the last rebuild finished."]


class Controller(TypedDict):
    """The status of the controller."""

    leader: Annotated[str | None, "Process that currently leads."]
    workers: Annotated[int, "Number of live workers."]
    epoch: Annotated[Epoch, "Current epoch."]


class Group(TypedDict):
    """A set of sessions that can be paused or capped."""

    kind: Annotated[Literal["all", "workspace", "pool", "profile"], "Kind of group."]
    name: Annotated[str | None, "Workspace ID, pool or profile."]


class Pause(Group):
    """A paused group."""

    reason: Annotated[str | None, "Reason shown for waiting runs."]
    by: Annotated[str, "Actor that paused the group."]
    at: Annotated[Timestamp, "When it was paused."]


class Resumption(Group):
    """The result of resuming a group."""

    was_paused: Annotated[bool, "Whether the group was paused."]


class Cap(Group):
    """A limit on a group's concurrent runs."""

    max_active_runs: Annotated[int | None, "The limit; null once removed."]
    by: NotRequired[Annotated[str, "Actor that set the limit."]]
    at: NotRequired[Annotated[Timestamp, "When it was set."]]


class RolloutMember(TypedDict):
    """One worker's progress in a rollout."""

    worker_id: Annotated[str, "ID of the worker."]
    name: Annotated[str, "Name of the worker."]
    host: Annotated[str, "Host of the worker."]
    stage: Annotated[str, "Stage, such as `pending`, `draining` or `done`."]
    since: Annotated[Timestamp | None, "When the stage began."]
    version: Annotated[str | None, "Version before the restart."]
    successor: Annotated[str | None, "ID of the replacement worker."]
    successor_version: Annotated[str | None, "Version of the replacement."]
    reason: Annotated[str | None, "Why the worker failed or was skipped."]


class Rollout(TypedDict):
    """A rolling restart of a pool."""

    id: Annotated[str, "ID of the rollout."]
    pool: Annotated[str, "Name of the worker pool."]
    state: Annotated[Literal["running", "completed", "failed", "aborted"], "Current state."]
    batch: Annotated[int, "Workers restarted at once."]
    deadline_seconds: Annotated[float | None, "Time allowed for each drain."]
    then: Annotated[str | None, "Action for unfinished runs at the deadline."]
    settle_seconds: Annotated[float, "How long a successor must stay healthy."]
    health_seconds: Annotated[float, "Maximum wait for a healthy successor."]
    version: Annotated[str | None, "Version that successors must run."]
    workers: Annotated[int, "Total number of workers."]
    done: Annotated[int, "Workers restarted or skipped."]
    members: Annotated[list[RolloutMember], "Progress of each worker."]
    reason: Annotated[str | None, "Operator's reason; null without an admin key."]
    error: Annotated[str | None, "Why the rollout failed."]
    created_by: Annotated[str | None, "Actor that started it; null without an admin key."]
    created_at: Annotated[Timestamp, "Creation time."]
    updated_at: Annotated[Timestamp, "Time of the latest change."]
    ended_at: Annotated[Timestamp | None, "End time; null until then."]
