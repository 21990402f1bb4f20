"""Dependencies and settings that bootstrap passes to the API process."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from oah.core.dialogue.terminal.screen import Screen
from oah.core.model.ids import EpochId, WorkerId
from oah.core.model.sessions.drivers import Drivers
from oah.core.policy.access.admission import AdmissionRules
from oah.core.policy.sessions.agent_offers import AgentNeeds
from oah.ports.attach import NullWorkerConnector, WorkerConnector
from oah.ports.blobs import Blobs
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock, Ids
from oah.ports.features import FeatureMaintenance
from oah.ports.forge_projects import Projects
from oah.ports.repositories import Forge
from oah.ports.store.maintenance.jobs import JobQueue, NullJobQueue
from oah.ports.store.protocol import SubmitLimits
from oah.ports.store.store import Store
from oah.ports.telemetry import Telemetry
from oah.runtime.mailbox_watcher import MailboxWatcher
from oah.services.access.secrets import WorkspaceSecrets
from oah.services.access.sign_in import SingleSignOn
from oah.services.messaging.mailboxes import MailboxService
from oah.services.runs.children import ChildRunRules
from oah.services.runs.files import SessionFiles
from oah.services.webhooks import endpoints as webhooks
from oah.settings import AuthMode


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiContext:
    """Ports, settings and callbacks used by the API.

    Attributes:
        epoch: Returns the process's current epoch. Before the first, returns None or raises `LeaseError`.
        profiles: Returns the names of the installed agent profiles.
        exposition: Returns the body and content type for `/metrics`.
        mailboxes: The mailbox service.
        watch: Reports changes to the mailboxes that this process reads.
        ready: Readiness checks by name. Each raises an `OahError` while its dependency is unavailable.
        local_workers: Returns the IDs of the embedded workers.
        keep_alive: Interval between comments on idle streams.
        lines: Opens connections to terminals on workers.
        written: Converts a recording to plain text.
        last_screen: Returns the screen with which a recording ends.
    """

    store: Store
    broker: Broker
    clock: Clock
    ids: Ids
    telemetry: Telemetry
    blobs: Blobs
    files: SessionFiles
    secrets: WorkspaceSecrets
    projects: Projects
    forge_urls: tuple[str, ...]
    """The URL prefixes of the forges that this process may contact."""
    pull_requests: Forge
    epoch: Callable[[], EpochId | None]
    recommended_agents: tuple[Drivers, ...] = ()
    agent_needs: Mapping[str, AgentNeeds] = field(default_factory=dict)
    profiles: Callable[[], tuple[str, ...]]
    exposition: Callable[[], tuple[bytes, str]]
    mailboxes: MailboxService
    watch: MailboxWatcher
    features: Sequence[FeatureMaintenance]
    lease: timedelta
    auth: AuthMode = AuthMode.KEYS
    sign_on: SingleSignOn | None = None
    rules: AdmissionRules = field(default_factory=AdmissionRules)
    limits: SubmitLimits = field(default_factory=SubmitLimits)
    body_bytes: int = 8 * 1024 * 1024
    batch_runs: int = 1_000
    open_files: int = 65_536
    """The process's limit on descriptors."""
    ready: Mapping[str, Callable[[], None]] = field(default_factory=dict)
    local_workers: Callable[[], frozenset[WorkerId]] = frozenset
    jobs: JobQueue = field(default_factory=NullJobQueue)
    webhooks: webhooks.Limits = field(default_factory=webhooks.Limits)
    keep_alive: timedelta = timedelta(seconds=15)
    lines: WorkerConnector = field(default_factory=NullWorkerConnector)
    written: Callable[[Iterable[bytes]], Iterator[bytes]] = iter
    last_screen: Callable[[Iterable[bytes]], Screen] | None = None
    answer_rules: Callable[[Sequence[Mapping[str, Any]]], object] = lambda tables: None
    """Validates auto-answer rules, raising `InvalidRequest` if a worker could not parse them."""
    stuck: Callable[[], Sequence[str]] = list
    """Returns reasons to restart the process, such as an embedded worker's stalled claim loop."""
    profile_weight: Callable[[str], int] = lambda profile: 1
    """Returns the number of slots that a run of the profile occupies."""
    children: ChildRunRules = field(default_factory=ChildRunRules)
    """Limits on the child runs and sessions that agents may create."""
    subagent_reserve: int = 1
    """Target number of free slots while subagent runs are waiting."""
    home_retention: timedelta | None = None
    """How long a closed session can be reopened, or None for no limit."""
    version: str = "0"
