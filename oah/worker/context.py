"""Settings and dependencies that the composition root passes to a worker."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Protocol

from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.drain import AtDeadline
from oah.core.model.fleet.protection import Protection
from oah.core.model.fleet.worker import WorkerUse
from oah.core.model.ids import SessionId, WorkerId, WorkspaceId
from oah.core.model.providers.provider_rules import ProviderRules
from oah.core.model.runs.hook import Hook
from oah.core.model.sessions.session import Session
from oah.core.model.sessions.settings_layout import SettingsLayout
from oah.core.model.storage.home import HomeMode, HomeRules
from oah.core.policy.dispatch import claim_order
from oah.core.policy.dispatch.breaker import Withdrawal
from oah.core.policy.fleet import pressure
from oah.core.policy.fleet.pressure import Usage
from oah.core.policy.isolation.protection import list_run_warnings
from oah.core.policy.providers.caller_keys import CallerKeys
from oah.core.policy.runs import auto_answer
from oah.core.policy.runs.auto_answer import Rule
from oah.core.policy.runs.retry import RetryRules
from oah.ports.agent import AgentFactory, KillEscalation
from oah.ports.broker.epochs import EpochSource
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock, Ids
from oah.ports.file_exchange import OpenExchange
from oah.ports.homes import Homes
from oah.ports.hooks import HookCaller
from oah.ports.outcome_spool import OutcomeSpool
from oah.ports.proxy import Proxy, TicketOffice
from oah.ports.repositories import Checkouts, Forge, SetupCaches
from oah.ports.resources import Container, ResourceMonitor
from oah.ports.schemas import ReplyValidator
from oah.ports.secrets import Secrets
from oah.ports.spare_directories import SpareDirectories
from oah.ports.store.protocol import Store
from oah.ports.telemetry import Telemetry
from oah.ports.terminal import AgentHost
from oah.ports.workdir import ChangeTracker, LocalDirectories
from oah.services.recovery.recover import RecoverOwners
from oah.worker.avoided_work import AvoidedWork
from oah.worker.broken_profiles import BrokenProfiles
from oah.worker.preflight import Preflight
from oah.worker.profile_checks import ProfileChecks
from oah.worker.served_pools import ServedPools
from oah.worker.sole_session import SoleSession


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerRules:
    """Worker limits and intervals. The settings reference lists their defaults."""

    slots: int
    """Maximum open slots, reported as the worker's capacity."""
    parked: int
    lease: timedelta
    warm_idle: timedelta
    affinity: timedelta
    drain_grace: timedelta
    drain_then: AtDeadline = AtDeadline.REQUEUE
    """Action for runs that are still active when the grace period ends."""
    heartbeat: timedelta
    ladder: KillEscalation = field(default_factory=KillEscalation)
    slots_min: int | None = None
    """Minimum open slots. None keeps all slots open."""
    slot_idle: timedelta = timedelta(minutes=1)
    """Idle time after which a slot is closed."""
    stuck: timedelta = timedelta(minutes=1)
    """Time without progress after which a dispatch loop fails the liveness check."""
    waiting: int = 64
    """Runs allowed to wait without a slot. Each additional one reduces the capacity for its workspace."""
    output_bytes: int = 1152 * 1024
    """Maximum bytes of `run.output` event text per attempt. It covers the head, notices and tail of one turn."""
    home_wait: timedelta = timedelta(minutes=1)
    """How long a session waits for the absent host that has its local home."""
    cleanup: timedelta = timedelta(minutes=1)
    """Interval between cleanups of closed sessions' directories."""
    checkpoint: timedelta = timedelta(seconds=30)
    """Interval between the checkpoints of a turn, or zero for none."""
    sleep: timedelta = timedelta(minutes=10)
    """How long a run waits for an approval before it gives up its process and lease, or zero for no limit."""
    breaker_delay: timedelta = timedelta(0)
    """The longest time for which a circuit breaker may delay a run, or zero for no breakers."""
    expects_isolation: bool = True
    """False if the operator has turned isolation off."""
    agent_uid: int | None = None
    agent_gid: int | None = None
    """Agents run with this user and group ID. None keeps the worker's own."""

    @property
    def min_open_slots(self) -> int:
        """The number of slots that are always open."""
        return self.slots if self.slots_min is None else min(self.slots_min, self.slots)

    @property
    def period(self) -> timedelta:
        """Interval between lease renewals and between liveness marks: one sixth of the lease."""
        return self.lease / 6

    @property
    def margin(self) -> timedelta:
        """How long before lease expiry an agent is killed: one sixth of the lease."""
        return self.lease / 6


@dataclass(frozen=True, slots=True, kw_only=True)
class ProfileRules:
    """What a worker needs to know about one agent profile, merged over the deployment's defaults."""

    slot_weight: int = 1
    """The number of worker slots that the profile's agent occupies."""
    memory_bytes: int = 0
    """The memory that the agent needs according to the profile, or 0."""
    home: HomeRules | None = None
    """How the agent's home directory is stored, or None if the agent has no files."""
    provider: ProviderRules | None = None
    """How its program reaches its model, or None if it has no model."""
    retry: RetryRules = field(default_factory=RetryRules)
    hooks: tuple[Hook, ...] = ()
    """The deployment's hooks followed by the profile's."""
    answers: tuple[Rule, ...] = ()
    wait_timeout: timedelta = timedelta(days=1)
    """How long a question may remain unanswered."""
    reloads_env: bool = False
    """Whether its program reads its variables from `run.env` before each run."""
    takes_messages: bool = True
    takes_instructions: bool = False
    """Whether the profile can add text to the agent's system prompt."""
    takes_tools: bool = False
    """Whether its agent can get the delegation tools."""
    has_model: bool = False
    """Whether its program is known to pass its input to a model, instead of executing it."""
    has_own_sandbox: bool = False
    """Whether its program runs commands in new namespaces, unless it has all permissions."""
    program: str = ""
    """The name by which its program is found on the PATH."""
    shell_script_variables: tuple[str, ...] = ()
    """The variables that name a script for its program to load before each shell command."""
    skills_directory: str | None = None
    """The directory below the home in which its program finds the user's skills."""
    settings_layout: SettingsLayout | None = None
    """How its program stores settings."""
    agent_files: tuple[str, ...] = ()
    """The patterns of the files that configure any profile's program in a repository."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RepositoryAdapters:
    """The adapters for sessions with a repository. `commands` runs setup and check commands with the profile `exec`."""

    checkouts: Checkouts
    setups: SetupCaches
    forge: Forge
    commands: AgentFactory


class ProcessUsage(Protocol):
    """Current CPU and memory usage of this process."""

    @property
    def cpu_percent(self) -> float: ...
    @property
    def rss_bytes(self) -> int: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerContext:
    """A worker's dependencies and settings.

    `witness_broker` is a second Redis broker for lease renewals. It has its own connection and timeout, so that other
    calls cannot delay a renewal.

    No callback has a default, so that missing wiring fails when the worker is built.
    """

    worker_id: WorkerId
    name: str
    host: str
    version: str
    pool: str
    lanes: tuple[Lane, ...]
    withdrawn: Mapping[str, str] = field(default_factory=dict)
    """Profiles that this worker does not serve, each with the reason."""
    profile_checks: ProfileChecks = field(default_factory=ProfileChecks)
    broken_profiles: BrokenProfiles = field(default_factory=BrokenProfiles)
    avoided: AvoidedWork = field(default_factory=AvoidedWork)
    find_start_fault: Callable[[str, str], str | None]
    """Given a profile and an error code, returns why that profile also fails without any session's settings."""
    rules: WorkerRules
    profile: Callable[[str], ProfileRules]
    """Returns the rules of a profile by its name."""
    store: Store
    broker: Broker
    witness_broker: Broker
    epochs: EpochSource
    clock: Clock
    ids: Ids
    telemetry: Telemetry
    agent_host: AgentHost
    agents: AgentFactory
    outcomes: OutcomeSpool
    replies: ReplyValidator
    recover: RecoverOwners
    """Recovers runs whose owner is known to be dead, without waiting for lease expiry."""
    promote: Callable[[], None]
    claim_rules: claim_order.ClaimOrderRules
    process_usage: Callable[[], ProcessUsage]
    """Returns the CPU percentage and resident bytes of the worker and its PTY host."""
    machine: Callable[[], Usage]
    """Returns the machine's memory, CPU and disk usage."""
    pressure: pressure.PressureRules = field(default_factory=pressure.PressureRules)
    pid: int
    data_dir: Path
    homes: Homes
    directories: LocalDirectories
    diffs: ChangeTracker
    exchanges: OpenExchange
    repositories: RepositoryAdapters | None = None
    spares: SpareDirectories | None = None
    keeps_spares: bool = False
    """Whether the worker prepares checkouts for future sessions. It may do so only if no session can see them."""
    cleanup: Callable[[], object]
    """Deletes one batch of closed sessions' directories on this host."""
    free_disk_space: Callable[[], bool]
    """Evicts idle directories if the disk is filling up, and returns whether it then has enough space."""
    resources: ResourceMonitor
    container: Container | None = None
    """The container's memory, process and disk limits that the worker keeps its sessions within, if any."""
    read_blob: Callable[[str], bytes | None]
    secrets: Secrets
    key_ids: Callable[[], frozenset[str]]
    find_caller_keys: Callable[[str], CallerKeys | None]
    """Returns the keys and rules of the user whose `oah exec` started a session, if this worker can get them."""
    start_proxy: Callable[[TicketOffice], Proxy] | None
    has_private_networks: bool = False
    """Whether the sandbox can give a program a network of its own."""
    protection: Protection | None = None
    """The result of the worker's startup probes. None if the host was not probed."""
    single_dispatch_loop: bool
    """Whether the claimer and settler share a thread. Used for SQLite, which allows one writer."""
    address: Callable[[], str | None]
    """Returns the attach server's `host:port` once it is listening."""
    token: str | None = field(default=None, repr=False)
    """The token required by the attach server."""
    hook_caller: HookCaller
    api_url: Callable[[], str | None]
    """Returns the API URL passed to agents as `OAH_API_URL`."""
    nats_url: str | None = None
    """The gateway URL passed to agents as `OAH_NATS_URL`."""
    workspace_answers: Callable[[WorkspaceId], tuple[Rule, ...]]
    """Returns a workspace's auto-answer rules, which may be slightly stale."""
    message_attempts: int = 5
    """Delivery attempts after which a message becomes a dead letter."""
    has_viewer: Callable[[SessionId], bool]
    """Returns whether a viewer is attached to a session's terminal."""
    preflight: Preflight | None = None
    """Checks that must pass before the worker registers."""
    on_ready: Callable[[], None]
    """Called once, when the worker starts to accept runs."""
    on_drain: Callable[[], None]
    """Called when an operator's drain completes. A standalone worker exits; an embedded one stays cordoned."""
    embedded: bool = False
    """Whether the worker shares its process with other components, so that a drain does not exit it."""
    lock_id: str = ""
    """Identifies the lock on the worker's name, until the machine reboots."""
    read_start_stamp: Callable[[], str | None]
    """Returns the ID of the worker that last started on this worker's disk."""
    place: str | None = None
    """Identifies this host's home storage. None disables host affinity."""
    sole_session: SoleSession | None = None
    """Tracks the stage of a single-use worker. None for a shared worker."""
    served_pools: ServedPools | None = None
    """The pools to serve in place of `pool`, if this worker runs the sessions of `oah exec`."""

    @property
    def use(self) -> WorkerUse | None:
        """The lifecycle stage of a single-use worker, which serves only one session. None for any other worker."""
        return None if self.sole_session is None else self.sole_session.use

    @property
    def takes_new_sessions(self) -> bool:
        """Whether the worker may take a new session. A single-use worker may do so only until it has had one."""
        return self.use in (None, WorkerUse.FRESH)

    def slot_weight(self, profile: str) -> int:
        """Return the number of slots that a profile's agent occupies."""
        return self.profile(profile).slot_weight

    def answer_rules(self, session: Session) -> auto_answer.AnswerRules:
        """Return the auto-answer rules of a session's workspace, profile and permission level."""
        own = auto_answer.PERMISSION_RULES.get(session.options.get("permissions", "ask"), ())
        profile = self.profile(session.lane.profile).answers
        return auto_answer.AnswerRules(self.workspace_answers(session.workspace_id), profile + own)

    def protection_warnings(self, session: Session) -> list[str]:
        """Return a warning for each protection that the session needs and this worker lacks."""
        if self.protection is None:
            return []
        has_own_sandbox = self.profile(session.lane.profile).has_own_sandbox
        return list_run_warnings(
            self.protection,
            expects_isolation=self.rules.expects_isolation,
            uses_own_sandbox=has_own_sandbox and session.options.get("permissions") != "all",
        )

    @property
    def served_lanes(self) -> tuple[Lane, ...]:
        """The lanes (queues for one pool and profile) that this worker currently serves.

        A lane is left out if its profile has a pending or failed check, or has been left to healthy workers.
        """
        return self._list_lanes(Withdrawal.NONE)

    def _list_lanes(self, *withdrawals: Withdrawal) -> tuple[Lane, ...]:
        if self.served_pools is not None:
            return self.served_pools.lanes
        unserved = self.profile_checks.unserved
        broken = self.broken_profiles
        if not (unserved or broken.entries):
            return self.lanes
        checked = (lane for lane in self.lanes if lane.profile not in unserved)
        return tuple(lane for lane in checked if broken.get_withdrawal(lane.profile) in withdrawals)

    @property
    def home_lanes(self) -> tuple[Lane, ...]:
        """Host-specific lanes for sessions whose home is on this host."""
        if self.place is None or self.use is WorkerUse.SPENT:
            return ()
        lanes = self._list_lanes(Withdrawal.NONE, Withdrawal.PORTABLE)
        rules = ((lane, self.profile(lane.profile).home) for lane in lanes)
        return tuple(
            lane.with_host(self.place) for lane, each in rules if each is not None and each.mode != HomeMode.SHARED
        )

    @property
    def all_lanes(self) -> tuple[Lane, ...]:
        """All lanes from which this worker may claim."""
        return (*self.served_lanes, *self.home_lanes) if self.takes_new_sessions else self.home_lanes
