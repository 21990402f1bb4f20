"""Assignments and results passed between the claimer, the slots and the settler."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta

from oah.core.model.checkpoint import Approval, TurnPosition, TurnProgress
from oah.core.model.drain import AtDeadline
from oah.core.model.ids import ClaimToken, SessionId
from oah.core.model.message import AgentMessage
from oah.core.model.question import Question
from oah.core.model.record import record
from oah.core.model.result_source import ResultSource
from oah.core.model.run import ReadyClass, RunKind
from oah.core.model.usage import UNKNOWN_USAGE, Usage
from oah.core.parsing.secret_mask import RUN_KEY_MASK, SecretMask
from oah.core.policy.caller import Caller
from oah.core.policy.step_tracker import StepTracker
from oah.ports.agent import Agent, TurnResult
from oah.ports.homes import PreparedHome
from oah.ports.resources import AttemptMeter
from oah.ports.store.protocol import RunFence, Settlement, StartedRun
from oah.ports.workdir import Baseline
from oah.services.repositories.workflow import RepositoryWorkflow
from oah.worker.state.provider_requests import ProviderRequests
from oah.worker.state.session_network import SessionNetwork


@dataclass(frozen=True, slots=True)
class SuspendedTurn:
    """A turn suspended on a question. `number` is its step number in SQL, or 0 until it is stored."""

    agent: Agent
    kind: str
    question: Question
    key: str
    """Idempotency key for recording the question."""
    number: int = 0
    since: float = 0.0
    """When the wait began, in monotonic seconds."""


@dataclass(frozen=True, slots=True)
class CheckpointThread:
    """The thread that takes a turn's checkpoints. Only it changes the assignment's `place` until it has ended."""

    thread: threading.Thread
    stopped: threading.Event


@dataclass(slots=True, eq=False)
class Assignment:
    """A started run and its execution state.

    `requeue` means that a drain is releasing the run. `lost` means that the lease is lost and nothing may be written.
    Another thread sets either flag and then closes `agent`.
    """

    started: StartedRun
    fence: RunFence
    ready_class: ReadyClass
    agent: Agent | None = None
    begun_at: float | None = None
    """CLOCK_BOOTTIME just before the start was sent to SQL."""
    requeue: bool = False
    drained: AtDeadline | None = None
    """The drain's explicit action. None releases the run, unless its question may have been answered."""
    unanswered: bool = False
    """Whether a drain killed the agent before it received an answer to its question."""
    answered_at_terminal: int | None = None
    """The step number of the latest question that was answered at the terminal."""
    lost: bool = False
    output_bytes: int = field(default=0)
    """Bytes of `run.output` text queued so far."""
    waited: SuspendedTurn | None = None
    """The suspended turn to resume, if the agent asked a question."""
    answer: str | None = None
    """The answer to type. None if it was given at the terminal or the turn is being ended."""
    lent: int | None = None
    """The step number of the child wait, while the run has lent its slot."""
    spent: timedelta = timedelta(0)
    """Time spent in turns, excluding time suspended on questions."""
    current_message: AgentMessage | None = None
    """The message being delivered, or None for the run's own input."""
    may_have_messages: bool = True
    """Whether to check for more messages before sending the run's input."""
    typed: bool = False
    """Whether the current message was typed, with or without confirmation."""
    replies: list[str] = field(default_factory=list)
    """The agent's replies to messages."""
    steps: StepTracker = field(default_factory=StepTracker)
    usage: Usage = UNKNOWN_USAGE
    """Total usage of the finished turns."""
    warnings: tuple[str, ...] = ()
    source: ResultSource | None = None
    place: PreparedHome | None = None
    launched: bool = False
    """Whether an agent has had access to the directories of `place` in this attempt."""
    mask: SecretMask = RUN_KEY_MASK
    rotated_secrets: Mapping[str, str] = field(default_factory=dict, repr=False)
    """Variables whose secrets have changed since the warm agent started."""
    links_settings: bool = False
    """Whether the agent's home links to the user's own files, which may name a provider."""
    requests: ProviderRequests | None = None
    """Set if the session uses the worker's proxy."""
    proxy_url: str | None = None
    """The address that replaces the provider's, if the program's model requests pass the proxy."""
    caller: Caller | None = None
    """The environment of the user whose `oah exec` started the session."""
    has_bound_provider: bool = False
    """Whether the model provider's key is a bound secret, whose origin decides where model requests go."""
    network: SessionNetwork | None = None
    """The agent's private network. Set if `allowed_hosts` restricts the session."""
    setup_network: SessionNetwork | None = None
    """The network of the repository's setup, which may reach further hosts."""
    setup_hosts: tuple[str, ...] | None = None
    """The hosts that the setup may reach, without the model provider and OAH's own addresses."""
    meter: AttemptMeter | None = None
    baseline: Baseline | None = None
    """The state of the git working tree before the run."""
    workflow: RepositoryWorkflow | None = None
    follow_up: str | None = None
    """The prompt of an extra turn, which fixes a failed check or git hook, or describes the change for publishing."""
    first_reply: str = ""
    """The agent's replies before the `follow_up` prompt."""
    held_result: TurnResult | None = None
    """The run's result, kept during the extra turn in which the agent describes its change for publishing.

    That turn's output is not part of the run's output.
    """
    finished_turn: TurnResult | None = None
    """The result of a turn that an earlier attempt completed. If set, the run's input is not sent again."""
    notice: str | None = None
    """The text that replaces the run's input, because the agent continues an interrupted turn."""
    approval: Approval | None = None
    """The approval that woke the sleeping run. It applies only to the turn that `notice` starts."""
    sleeps_on: str | None = None
    """The digest of the call that awaits approval, once the run is falling asleep. `requeue` is then set too."""
    restored: TurnPosition | None = None
    """The position of the run's checkpoint, if the conversation comes from it and not from a surviving disk."""
    progress: TurnProgress = field(default_factory=TurnProgress)
    """The state of the current turn. Its usage moves to `usage` when the turn ends."""
    checkpoints: CheckpointThread | None = None
    checkpoint_error: str | None = None
    """Why the latest failed checkpoint failed."""

    @property
    def only_publishes(self) -> bool:
        """Whether the run publishes the session's change without a turn of the agent."""
        return self.workflow is not None and self.started.run.options.get("publish", {}).get("skip_agent", False)

    @property
    def is_wake(self) -> bool:
        """Whether the run only delivers messages and has no input of its own."""
        return self.started.run.kind is RunKind.WAKE

    def is_lost(self) -> bool:
        """Return whether the lease is lost. Another thread may change this at any time."""
        return self.lost

    def is_withdrawn(self) -> bool:
        """Return whether a lost lease or a drain prevents further turns."""
        return self.lost or self.requeue


@record
class FinishedAttempt:
    """An outcome to settle. `agent` is set if the agent stays warm."""

    settlement: Settlement
    ready_class: ReadyClass
    seconds: float
    """Duration of the attempt."""
    agent: Agent | None = None
    assignment: Assignment | None = None
    """The executed assignment, for hooks."""


@dataclass(frozen=True, slots=True)
class ReleasedAttempt:
    """A run to release without penalty. Its process tree is verified empty."""

    fence: RunFence
    ready_class: ReadyClass


@dataclass(frozen=True, slots=True)
class SleepingAttempt:
    """A run that falls asleep while question `number` stays open. Its process tree is verified empty.

    `call` is the digest of the tool call that awaits approval.
    """

    fence: RunFence
    number: int
    call: str


@dataclass(frozen=True, slots=True)
class UnansweredAttempt:
    """A run that a drain stopped before its question was answered. Its process tree is verified empty.

    It is released, unless its recovery strategy forbids a second execution.
    """

    fence: RunFence
    ready_class: ReadyClass


@dataclass(frozen=True, slots=True)
class OrphanedAttempt:
    """A run for the recovery policy, e.g. after PTY host loss or a deadman kill. Its tree is verified empty."""

    fence: RunFence
    reason: str


@record
class EvictedAgent:
    """A closed warm agent whose owner row must be removed. If `empty` is false, the session is also held."""

    session_id: SessionId
    token: ClaimToken
    empty: bool = True


@dataclass(frozen=True, slots=True)
class SuspendedAttempt:
    """An attempt that frees its slot to wait for an answer."""

    assignment: Assignment
    waited: SuspendedTurn

    @property
    def fence(self) -> RunFence:
        """The attempt's fence."""
        return self.assignment.fence


@dataclass(frozen=True, slots=True)
class AutoAnswer:
    """An automatic answer. `how` is `allowed` or `denied`."""

    fence: RunFence
    question: Question
    choice: str
    rule: str
    how: str


ExecutionResult = (
    FinishedAttempt
    | ReleasedAttempt
    | SleepingAttempt
    | UnansweredAttempt
    | OrphanedAttempt
    | EvictedAgent
    | SuspendedAttempt
)
