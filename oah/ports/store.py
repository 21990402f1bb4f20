"""What the services ask of the store (SQL): the truth about sessions, runs, owners and events.

Every method is one transaction. Batched methods answer per member, in order: one member's bad data fails that
member only, as a returned ``RequestError``. Connection trouble raises ``Unavailable``; a connection that breaks at
COMMIT raises ``InDoubt``: call the matching ``…_outcome`` method, which reads the rows *under their lock*.
Every change of a run or session locks the session row first, sessions in id order. Rows are stamped by the
database's clock; ages cross as durations (invariant I7).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Protocol

from oah.core.model.event import Event
from oah.core.model.ids import ClaimToken, EpochId, KeyId, RunId, SessionId, WorkerId, WorkspaceId
from oah.core.model.run import (
    Attempt,
    RecoveryStrategy,
    Run,
    Step,
    StopReason,
)
from oah.core.model.session import HoldReason, Session, SessionState
from oah.core.model.workspace import ApiKey, Scope, Workspace
from oah.errors import RequestError
from oah.ports.audit import AuditStore
from oah.ports.children import ChildRunStore
from oah.ports.commands import CommandKind, CommandStore, WorkerCommand
from oah.ports.conversations import ConversationStore
from oah.ports.cordons import CordonStore
from oah.ports.dead_letters import DeadLetterStore
from oah.ports.figures import RunStatsStore
from oah.ports.jobs import JobStore
from oah.ports.mailboxes import MailboxStore, MessageExpiryStore, MessageReadStore, MessageSendStore, QueueGroupStore
from oah.ports.messages import AgentMessageStore, MessageRecoveryStore
from oah.ports.orphans import OwnerRow, QueuedSession, RecoveryAction, RecoveryWrite
from oah.ports.pauses import PauseStore
from oah.ports.questions import QuestionStore
from oah.ports.requeue import RequeueStore
from oah.ports.retention import RetentionStore
from oah.ports.rollouts import RolloutStore
from oah.ports.rows import (
    INPUT_EXCERPT_CHARS,
    AcceptedRun,
    AlreadyActive,
    DeferredRun,
    InterruptedRun,
    MarkReply,
    NewRun,
    NothingEligible,
    OutputChunk,
    Page,
    RetryPlan,
    RunFence,
    RunFilter,
    RunTransitionResult,
    SessionHeld,
    SessionOnOtherHost,
    SessionSuspect,
    Settlement,
    StartClaim,
    StartedRun,
    StartReply,
    StopRequest,
    StoreCounts,
    SubmitLimits,
)
from oah.ports.scaling import ScalingStore
from oah.ports.schedules import FiringStore, ScheduleStore
from oah.ports.steps import StepStore, TimeoutStore
from oah.ports.stops import CancelReply, CancelResult
from oah.ports.traces import MessageTraceStore
from oah.ports.viewing import TerminalAuditStore
from oah.ports.waits import WaitReasonStore
from oah.ports.webhooks import DeliveryStore, WebhookStore

__all__ = [
    "INPUT_EXCERPT_CHARS",
    "AcceptedRun",
    "RunTransitionResult",
    "AlreadyActive",
    "CancelResult",
    "CancelReply",
    "CommandKind",
    "DeferredRun",
    "SessionOnOtherHost",
    "SessionHeld",
    "SessionSuspect",
    "MarkReply",
    "NewRun",
    "NothingEligible",
    "OutputChunk",
    "OwnerRow",
    "Page",
    "QueuedSession",
    "RecoveryAction",
    "RecoveryWrite",
    "RetryPlan",
    "RunFence",
    "RunFilter",
    "Settlement",
    "StartClaim",
    "StartReply",
    "StartedRun",
    "StopRequest",
    "InterruptedRun",
    "Store",
    "StoreCounts",
    "SubmitLimits",
    "SubmissionStore",
    "AttemptStore",
    "QueueStore",
    "OwnerStore",
    "RecoveryStore",
    "StatsStore",
    "AccessStore",
    "SessionStore",
    "RunStore",
    "EventStore",
    "WorkerCommand",
]


class SubmissionStore(Protocol):
    """Accept new runs and record their dispatch to the broker."""

    def submit(self, runs: Sequence[NewRun], *, limits: SubmitLimits) -> list[AcceptedRun | RequestError]: ...
    def mark_enqueued(self, runs: Sequence[RunId], epoch: EpochId) -> None:
        """The broker has heard of these runs under this epoch (``dispatched_epoch``)."""
        ...


class AttemptStore(Protocol):
    """Start, settle and release run attempts, and record worker liveness."""

    def start(self, worker_id: WorkerId, epoch: EpochId, claims: Sequence[StartClaim]) -> list[StartReply]:
        """Two statements: lock the session rows in id order, then choose with a new snapshot and update (HN2)."""
        ...

    def resolve_in_doubt_start(self, worker_id: WorkerId, claims: Sequence[StartClaim]) -> list[StartReply]:
        """After InDoubt: by locked reads, ``Started`` where a run is active under our token, else
        ``NothingEligible`` (the caller releases)."""
        ...

    def settle(self, settlements: Sequence[Settlement]) -> list[RunTransitionResult]: ...
    def resolve_in_doubt_settle(self, settlements: Sequence[Settlement]) -> list[RunTransitionResult]:
        """After InDoubt: ``applied`` where the attempt is terminal as asked; where it is still active under the
        token, ``applied`` False and ``status`` active: settle again."""
        ...

    def release(self, fences: Sequence[RunFence]) -> list[RunTransitionResult]:
        """Back to ``queued`` at its place, nothing counted; the owner row goes (the tree is verified empty)."""
        ...

    def drop_owner(
        self, worker_id: WorkerId, sessions: Sequence[tuple[SessionId, ClaimToken]]
    ) -> list[RunTransitionResult]:
        """A parked agent ended and its tree is empty: the owner row goes."""
        ...

    def append_output(self, chunks: Sequence[OutputChunk]) -> list[int | None]:
        """Append ``run.output`` events; the event's number, or None where the fence refused."""
        ...

    def mark(
        self, worker_id: WorkerId, table: Sequence[tuple[SessionId, ClaimToken]], *, timeout: timedelta
    ) -> MarkReply:
        """The liveness mark of all owner rows of the worker that match the table. Own connection, bounded time."""
        ...


class QueueStore(Protocol):
    """List queued sessions and promote deferred runs."""

    def promote(self, runs: Sequence[RunId], holds_ended: Sequence[SessionId], epoch: EpochId) -> list[QueuedSession]:
        """Clear ``deferred`` (with a new position) of runs that are due and end holds that have ended; idempotent.
        Returns the sessions concerned for ``ensure``/``hold`` (also those with nothing left: ``ready_class`` None)."""
        ...

    def list_queued_sessions(
        self, epoch: EpochId, *, after: SessionId | None, limit: int, wrong_epoch_only: bool = False
    ) -> list[QueuedSession]:
        """Sessions with queued runs in id order, from ``after`` on; an index probe per session."""
        ...

    def get_queued_sessions(self, sessions: Sequence[SessionId], epoch: EpochId) -> list[QueuedSession]: ...
    def list_deferred_runs(self, *, after: RunId | None, limit: int) -> list[DeferredRun]: ...
    def pending_enqueue(self, epoch: EpochId, *, older_than: timedelta, limit: int) -> list[AcceptedRun]: ...


class OwnerStore(Protocol):
    """Look up the workers that own sessions."""

    def list_owners(
        self, *, stale_for: timedelta | None = None, limit: int = 1_000, after: SessionId | None = None
    ) -> list[OwnerRow]: ...
    def get_owners(self, sessions: Sequence[SessionId]) -> list[OwnerRow]: ...
    def list_owners_by_worker(self, workers: Sequence[WorkerId]) -> list[OwnerRow]: ...
    def filter_names_owning_sessions(self, names: Collection[str], *, host: str | None = None) -> set[str]:
        """Those of which any incarnation (on this host) owns sessions."""
        ...


class RecoveryStore(Protocol):
    """What the leader and a starting worker do."""

    def apply_recovery(self, writes: Sequence[RecoveryWrite]) -> list[RunTransitionResult]:
        """Each in a savepoint; ``applied`` False where the compare-and-set lost."""
        ...

    def current_epoch(self) -> EpochId | None: ...
    def mint_epoch(self, new: EpochId, *, over: EpochId | None) -> bool:
        """Compare-and-set of the newest row of ``dispatch_epochs``."""
        ...

    def has_epoch(self, epoch: EpochId) -> bool: ...

    def record_worker(self, worker_id: WorkerId, name: str, host: str) -> None: ...


class StatsStore(RunStatsStore, Protocol):
    """Count runs and sessions, and repair the queued-run counters."""

    def recount(self) -> int:
        """Set the workspaces' counters of queued runs to what is queued; how many were off (reconcile, once a lap)."""
        ...

    def get_counts(self, workspace_id: WorkspaceId | None, *, lease: timedelta) -> StoreCounts: ...


class AccessStore(Protocol):
    """Manage workspaces and API keys."""

    def create_workspace(
        self,
        workspace_id: WorkspaceId,
        name: str,
        *,
        weight: int,
        max_active_runs: int | None,
        max_queued_runs: int | None,
        runs_per_minute: int | None = None,
        runs_burst: int | None = None,
        recovery_strategy: RecoveryStrategy | None = None,
        recovery_max_attempts: int | None = None,
        by: str = "system",
    ) -> Workspace: ...
    def list_workspaces(self) -> list[Workspace]: ...
    def get_workspace(self, id_or_name: str) -> Workspace: ...
    def update_workspace(self, id_or_name: str, changes: Mapping[str, Any], *, by: str = "system") -> Workspace: ...
    def create_key(
        self,
        key_id: KeyId,
        digest: str,
        *,
        name: str,
        workspace_id: WorkspaceId | None,
        scopes: frozenset[Scope],
        expires_at: datetime | None,
        by: str = "system",
    ) -> ApiKey: ...
    def get_key_by_digest(self, digest: str) -> ApiKey | None: ...

    def get_keys_by_digest(self, digests: Collection[str]) -> Mapping[str, ApiKey]:
        """The same of many, in one statement; those that there are."""
        ...

    def list_keys(self, workspace_id: WorkspaceId | None) -> list[ApiKey]: ...
    def revoke_key(self, key_id: KeyId, *, by: str = "system") -> ApiKey: ...


class SessionStore(Protocol):
    """Create, read, hold and close sessions."""

    def create_session(self, session: Session) -> Session: ...
    def get_session(self, session_id: SessionId, workspace_id: WorkspaceId | None) -> Session:
        """Raises NotFound, also for another workspace's session."""
        ...

    def list_sessions(
        self,
        workspace_id: WorkspaceId | None,
        *,
        state: SessionState | None = None,
        cursor: str | None = None,
        limit: int = 100,
    ) -> Page[Session]: ...
    def update_session(
        self, session_id: SessionId, workspace_id: WorkspaceId | None, changes: Mapping[str, Any]
    ) -> Session: ...
    def close_session(
        self, session_id: SessionId, workspace_id: WorkspaceId | None, *, cancelling: bool = False
    ) -> Session:
        """``closing`` while it has runs, else ``closed``. Conflict ``session_busy`` when a run is active, unless
        ``cancelling``: then its end closes the session."""
        ...

    def hold_session(
        self, session_id: SessionId, workspace_id: WorkspaceId | None, reason: HoldReason, *, until_in: timedelta | None
    ) -> Session: ...
    def unhold_session(
        self, session_id: SessionId, workspace_id: WorkspaceId | None, reason: HoldReason
    ) -> Session: ...


class RunStore(Protocol):
    """Read, cancel and annotate runs."""

    def get_run(self, run_id: RunId, workspace_id: WorkspaceId | None) -> Run: ...
    def list_runs(self, where: RunFilter) -> Page[Run]:
        """Newest first, as excerpts: inputs are cut after ``EXCERPT`` + 1 characters and results left out."""
        ...

    def list_session_queue(self, session_id: SessionId, *, limit: int) -> list[Run]:
        """Queued and active runs of a session in the order in which they will run, as excerpts."""
        ...

    def list_attempts(self, run_id: RunId) -> list[Attempt]: ...
    def list_steps(self, run_id: RunId) -> list[Step]: ...
    def cancel(
        self,
        run_id: RunId,
        workspace_id: WorkspaceId | None,
        *,
        by: str,
        reason: StopReason = StopReason.CANCEL,
    ) -> CancelReply: ...
    def annotate_run(
        self, run_id: RunId, workspace_id: WorkspaceId | None, note: str, *, by: str = "system"
    ) -> Run: ...


class EventStore(Protocol):
    """Read session events."""

    def list_events(
        self, session_id: SessionId, *, after: int, limit: int, run_id: RunId | None = None
    ) -> list[Event]: ...
    def list_events_since(self, cursors: Mapping[SessionId, int], *, limit: int) -> list[Event]:
        """For a tailer: events of many sessions after their cursors, in one statement, each session's in order. A
        session gets at least its share, ``limit // len(cursors)``, if it has that many."""
        ...


class Store(Protocol):
    """Everything the store offers; one object per process, safe to use from many threads."""

    @property
    def submissions(self) -> SubmissionStore: ...
    @property
    def attempts(self) -> AttemptStore: ...
    @property
    def runs(self) -> RunStore: ...
    @property
    def sessions(self) -> SessionStore: ...
    @property
    def events(self) -> EventStore: ...
    @property
    def steps(self) -> StepStore: ...
    @property
    def questions(self) -> QuestionStore: ...
    @property
    def timeouts(self) -> TimeoutStore: ...
    @property
    def child_runs(self) -> ChildRunStore: ...
    @property
    def conversations(self) -> ConversationStore: ...
    @property
    def owners(self) -> OwnerStore: ...
    @property
    def queues(self) -> QueueStore: ...
    @property
    def recovery(self) -> RecoveryStore: ...
    @property
    def access(self) -> AccessStore: ...
    @property
    def audit_log(self) -> AuditStore: ...
    @property
    def terminal_audit(self) -> TerminalAuditStore: ...
    @property
    def stats(self) -> StatsStore: ...
    @property
    def wait_reasons(self) -> WaitReasonStore: ...
    @property
    def commands(self) -> CommandStore: ...
    @property
    def cordons(self) -> CordonStore: ...
    @property
    def rollouts(self) -> RolloutStore: ...
    @property
    def scaling(self) -> ScalingStore: ...
    @property
    def pauses(self) -> PauseStore: ...
    @property
    def jobs(self) -> JobStore: ...
    @property
    def requeues(self) -> RequeueStore: ...
    @property
    def dead_letters(self) -> DeadLetterStore: ...
    @property
    def retention(self) -> RetentionStore: ...
    @property
    def schedules(self) -> ScheduleStore: ...
    @property
    def firings(self) -> FiringStore: ...
    @property
    def webhooks(self) -> WebhookStore: ...
    @property
    def deliveries(self) -> DeliveryStore: ...
    @property
    def mailboxes(self) -> MailboxStore: ...
    @property
    def message_sends(self) -> MessageSendStore: ...
    @property
    def messages(self) -> MessageReadStore: ...
    @property
    def queue_groups(self) -> QueueGroupStore: ...
    @property
    def message_expiry(self) -> MessageExpiryStore: ...
    @property
    def message_traces(self) -> MessageTraceStore: ...
    @property
    def agent_messages(self) -> AgentMessageStore: ...
    @property
    def message_recovery(self) -> MessageRecoveryStore: ...

    def migrate(self) -> None: ...
    def check(self) -> None:
        """A cheap probe; raises Unavailable."""
        ...

    def now(self) -> float:
        """The database's clock in seconds since the epoch; for comparing clocks only."""
        ...

    def server_info(self) -> dict[str, str]: ...
    def close(self) -> None: ...
