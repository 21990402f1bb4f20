"""Worker status as stored in the registry."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from enum import StrEnum

from oah.core.model.dispatch.breaker import WorkerFault
from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.capacity import Crowding, Room
from oah.core.model.fleet.cordon import Cordon
from oah.core.model.fleet.drain import DrainPlan
from oah.core.model.fleet.protection import Protection
from oah.core.model.fleet.resources import SessionLoad
from oah.core.model.ids import WorkerId, WorkspaceId

MAX_UNDELETED = 10
"""The most directories that one heartbeat names in `undeleted`."""


class WorkerState(StrEnum):
    """The state of a worker. After starting, it alternates between idle and busy until it stops."""

    STARTING = "starting"
    IDLE = "idle"
    BUSY = "busy"
    STOPPING = "stopping"


class WorkerUse(StrEnum):
    """The stage of a single-use worker, which serves one session and is then replaced."""

    FRESH = "fresh"
    SERVING = "serving"
    DELEGATING = "delegating"
    """The worker's run has unfinished child runs, which need other workers."""
    UNSAVED = "unsaved"
    """The worker's session is idle, but the worker has the only current copy of the files."""
    SPENT = "spent"
    """The worker accepts no more work, and can be deleted."""

    @property
    def has_session(self) -> bool:
        """Whether a session still needs the worker."""
        return self not in (WorkerUse.FRESH, WorkerUse.SPENT)


class WorkerCheck(StrEnum):
    """Checks that a worker must pass: it can start a process, store files and blobs, and read secrets."""

    SPAWN = "spawn"
    FILES = "files"
    BLOBS = "blobs"
    SECRETS = "secrets"


def describe_pressure(names: Iterable[str]) -> str:
    """Describe the entries of `WorkerReport.pressure`."""
    checks = set(map(str, WorkerCheck))
    return ", ".join(f"{name} check failed" if name in checks else f"{name} too high" for name in sorted(set(names)))


@dataclass(frozen=True, slots=True)
class WorkerReport:
    """The status that a worker publishes with each heartbeat."""

    id: WorkerId
    name: str
    host: str
    pid: int
    pool: str
    profiles: tuple[str, ...]
    state: WorkerState
    slots: int
    busy: int
    parked: int
    cordoned: bool
    draining: bool
    version: str
    started_at: datetime
    address: str | None = None
    """``host:port`` of the worker's private endpoint."""
    token: str | None = field(default=None, repr=False)
    """Token for terminal access on the private endpoint. API processes must not expose it to clients."""
    cpu_percent: float = 0.0
    rss_bytes: int = 0
    sessions: Mapping[str, str] = field(default_factory=dict)
    """Executing run IDs by session ID, bounded by the slot count."""
    withdrawn: Mapping[str, str] = field(default_factory=dict)
    """Disabled profiles and their reasons, such as a missing program or an unsupported version."""
    waits: Mapping[str, Mapping[int, int]] = field(default_factory=dict)
    """Queue wait histograms by class, for runs started in the last five minutes.

    See `core/policy/monitoring/quantiles.py`.
    """
    waits_now: Mapping[str, Mapping[int, int]] = field(default_factory=dict)
    """Queue wait histograms for the last minute."""
    embedded: bool = False
    """Whether the worker runs inside another process, which does not exit after a drain."""
    last_seen_at: datetime | None = None
    slots_max: int = 0
    """Maximum number of slots. `slots` is the number currently open."""
    weight: int = 0
    """Slots in use, counting each run by its profile's weight."""
    weights: Mapping[str, int] = field(default_factory=dict)
    """Slot weights of profiles that use more than one slot."""
    pressure: tuple[str, ...] = ()
    """Resources under pressure (`memory`, `load`, `disk`) and each failed `WorkerCheck`. Any entry blocks new runs."""
    memory_ratio: float = 0.0
    """Fraction of the host's or cgroup's memory in use."""
    load_ratio: float = 0.0
    """Runnable processes per available core."""
    disk_ratio: float = 0.0
    cordon: Cordon | None = None
    """The persistent operator cordon, if any.

    Other cordons, set by a drain, the autoscaler, a rollout or the worker itself, end when the worker restarts.
    """
    session_loads: Mapping[str, SessionLoad] = field(default_factory=dict)
    """The memory and processes of each session, warm ones included."""
    storage_id: str | None = None
    """Identifies the disk with the worker's session directories. None if the worker cannot serve files."""
    start_stamp: str | None = None
    """The worker that last started on that disk. It differs between the copies of a disk."""
    waiting: int = 0
    """Runs that wait for an answer or for their children. `parked` includes them."""
    limits: Mapping[str, Room] = field(default_factory=dict)
    """The room of each profile that cannot fill the idle slots."""
    expected_memory: Mapping[str, int] = field(default_factory=dict)
    """The bytes that the worker expects a new agent to need, by profile. New workers start from these estimates."""
    key_ids: tuple[str, ...] = ()
    """The IDs of the keys with which the worker can decrypt stored secrets."""
    reserved: int = 0
    """Idle slots that only subagents and resuming runs may use."""
    suspects: int = 0
    """Suspect runs on the worker. While it has one, it accepts neither another nor a cleared run."""
    cleared: int = 0
    """Runs on the worker that were lost repeatedly, but are no suspects. While it has one, it accepts no suspect."""
    steady_for: timedelta | None = None
    """The time for which the worker's process has run without a stall. Releases up to 0.10.0 do not report it."""
    protection: Protection | None = None
    """The result of the worker's startup probes. Workers of releases before 0.5.0 do not report it."""
    use: WorkerUse | None = None
    """The stage of a single-use worker. None for a shared worker."""
    pools: tuple[str, ...] | None = None
    """All the pools of a session worker, whose `pool` is only the first. None for any other worker."""
    faults: Mapping[str, WorkerFault] = field(default_factory=dict)
    """The profiles that have broken since the worker started. Without a healthy peer, it still serves them."""
    crowding: Crowding | None = None
    """While this is set, `limits` applies only to the workspaces that it names."""
    undeleted: tuple[str, ...] = ()
    """The directories of sessions that the worker has failed to delete. It keeps trying."""
    drain: DrainPlan | None = None
    """The drain command in effect. Releases up to 0.12.0 do not report it."""

    def for_workspace(self, workspace_id: WorkspaceId | None) -> WorkerReport:
        """Return the report with the limits that apply to one workspace."""
        if self.crowding is None or workspace_id in self.crowding.waiting:
            return self
        return replace(self, limits=self.crowding.other_limits)

    @property
    def served_pools(self) -> tuple[str, ...]:
        """The pools from which the worker claims."""
        return (self.pool,) if self.pools is None else self.pools

    @property
    def capacity(self) -> int:
        """Maximum slots, regardless of how many are open. Older workers report only a fixed `slots` count."""
        return max(self.slots_max, self.slots)

    @property
    def used_slots(self) -> int:
        """Slots in use."""
        return max(self.weight, self.busy)

    @property
    def accepts_runs(self) -> bool:
        """Whether the worker accepts new runs when it has a free slot."""
        return not (self.cordoned or self.draining or self.pressure) and self.state is not WorkerState.STOPPING

    @property
    def free_slots(self) -> int:
        """Slots that new runs of at least one profile could fill, including those not yet opened."""
        return max(map(self.free_slots_for, self.profiles), default=self._idle_slots)

    @property
    def holds_runs(self) -> bool:
        """Whether a run is executing or waiting on the worker."""
        return bool(self.busy or self.waiting)

    def free_slots_for(self, profile: str) -> int:
        """Return the slots that new runs of a profile could fill."""
        room = self.limits.get(profile)
        return self._idle_slots if room is None else min(self._idle_slots, room.runs * self.weights.get(profile, 1))

    def free_capacity_for(self, profile: str, *, subagent: bool = True) -> int:
        """Return how many more runs of a profile the worker can accept now. Only subagents may use reserved slots."""
        unreserved = max(self._idle_slots - (0 if subagent else self.reserved), 0)
        return min(self.free_slots_for(profile), unreserved) // self.weights.get(profile, 1)

    @property
    def _idle_slots(self) -> int:
        is_open = self.accepts_runs and self.use in (None, WorkerUse.FRESH)
        return max(self.capacity - self.used_slots, 0) if is_open else 0

    @property
    def lanes(self) -> tuple[Lane, ...]:
        """The lanes that the worker serves."""
        return tuple(Lane(pool, profile) for pool in self.served_pools for profile in self.profiles)

    def serves(self, lane: Lane) -> bool:
        """Return whether the lane is one of `lanes`, without building them."""
        return lane.pool in self.served_pools and lane.profile in self.profiles and not lane.host


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerFilter:
    """A selection of workers. `after` is the ID of the last worker on the previous page."""

    pool: str | None = None
    host: str | None = None
    state: WorkerState | None = None
    after: str = ""

    def matches(self, worker: WorkerReport) -> bool:
        """Return whether the worker has the pool, the host and the state."""
        return (
            self.pool in (None, *worker.served_pools)
            and self.host in (None, worker.host)
            and self.state in (None, worker.state)
        )
