"""Schemas for request bodies and parameters. Admission rules are in `oah.core.policy.admission`."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Annotated, Any

from fastapi import Path, Query
from pydantic import AfterValidator, AwareDatetime, BaseModel, ConfigDict, Field

from oah.core.model.drain import AtDeadline, DrainOptions
from oah.core.model.ids import KeyId, RunId, SessionId
from oah.core.model.message import WakeMode
from oah.core.model.run import OnBusy, OrderMode, RunClass
from oah.core.model.workspace import Scope
from oah.core.policy.recovery import Strategy
from oah.errors import InvalidRequest, NotFound
from oah.services.runs.submit import SubmitRequest

_ID = re.compile(r"^[A-Za-z0-9][A-Za-z0-9._:-]{0,127}\Z")
_CURSOR = re.compile(r"^[\x21-\x7e]{1,512}\Z")


def _validate_id(text: str) -> str:
    """Validate an ID, reporting a malformed one as not found."""
    if not _ID.match(text):
        raise NotFound("there is nothing of that id")
    return text


def _validate_cursor(text: str | None) -> str | None:
    if text is not None and not _CURSOR.match(text):
        raise InvalidRequest("the cursor is none that was handed out", code="invalid_cursor")
    return text


def _validate_filter(text: str | None) -> str | None:
    if text is not None and not _ID.match(text):
        raise InvalidRequest("a filter contains characters that no id or name has")
    return text


PathId = Annotated[str, Path(), AfterValidator(_validate_id)]
Cursor = Annotated[str | None, Query(), AfterValidator(_validate_cursor)]
Filter = Annotated[str | None, Query(), AfterValidator(_validate_filter)]
Limit = Annotated[int, Query(ge=1, le=500)]
Number = Annotated[float, Field(allow_inf_nan=False)]


class Body(BaseModel):
    """Base class for request bodies. Unknown fields are rejected, to catch typos."""

    model_config = ConfigDict(extra="forbid", populate_by_name=False)


class SecretRef(BaseModel):
    """A reference to a secret, resolved when the agent starts."""

    model_config = ConfigDict(extra="forbid")
    secret: str


class WorktreeBody(Body):
    """A git worktree to use as the working directory. The repository must exist on the workers."""

    repo: str
    ref: str | None = None


class SessionBody(Body):
    """A session to create. With a run key, `agent` and `pool` default to those of the run's session."""

    agent: str | None = None
    pool: str | None = None
    workspace: str | None = None
    title: str | None = None
    wake: WakeMode = WakeMode.LAZY
    cwd: str | None = None
    worktree: WorktreeBody | None = None
    env: dict[str, str | SecretRef] = Field(default_factory=dict)
    labels: dict[str, str] = Field(default_factory=dict)
    metadata: dict[str, Any] = Field(default_factory=dict)


class SessionChanges(Body):
    """Changes to a session. Omitted fields are unchanged."""

    title: str | None = None
    labels: dict[str, str] = Field(default_factory=dict)
    metadata: dict[str, Any] = Field(default_factory=dict)
    wake: WakeMode = WakeMode.LAZY


class RetryBody(Body):
    """Retry policy for failed attempts. Omitted fields come from the profile."""

    initial_seconds: Number | None = Field(default=None, gt=0)
    factor: Number | None = Field(default=None, ge=1)
    max_seconds: Number | None = Field(default=None, gt=0)
    jitter: Number | None = Field(default=None, ge=0, le=1)
    on: list[str] | None = None


class RecoveryBody(Body):
    """Recovery policy for a run. Omitted fields come from the profile, workspace or deployment."""

    strategy: Strategy | None = None
    max_attempts: int | None = Field(default=None, ge=0, le=1_000)


class RunBody(Body):
    """A run to submit."""

    input: str
    run_class: RunClass | None = Field(default=None, alias="class")
    """Defaults to `interactive`, or to `subagent` for a child run."""
    delay_seconds: Number | None = None
    run_at: AwareDatetime | None = None
    timeout_seconds: Number | None = None
    deadline: AwareDatetime | None = None
    start_timeout_seconds: Number | None = None
    idle_timeout_seconds: Number | None = None
    step_timeout_seconds: Number | None = None
    max_retries: int | None = None
    """Defaults to the profile's value."""
    retry: RetryBody | None = None
    recovery: RecoveryBody | None = None
    order: OrderMode = OrderMode.STRICT
    priority: int = 0
    """From -100 to 100. Higher values start first within the same class and workspace."""
    on_busy: OnBusy = OnBusy.ENQUEUE
    parent_run_id: str | None = None
    command: bool = False
    """Allow the input to be a command of the agent program. Such input is otherwise rejected."""
    metadata: dict[str, Any] = Field(default_factory=dict)

    def to_request(self, session_id: str, key: str | None) -> SubmitRequest:
        """Convert to a submit request. Raises `NotFound` if the parent run ID is malformed."""
        return SubmitRequest(
            session_id=SessionId(session_id),
            input=self.input,
            run_class=self.run_class or (RunClass.INTERACTIVE if self.parent_run_id is None else RunClass.SUBAGENT),
            delay_seconds=self.delay_seconds,
            run_at=self.run_at,
            timeout_seconds=self.timeout_seconds,
            deadline=self.deadline,
            start_timeout_seconds=self.start_timeout_seconds,
            idle_timeout_seconds=self.idle_timeout_seconds,
            step_timeout_seconds=self.step_timeout_seconds,
            max_retries=self.max_retries,
            retry=None if self.retry is None else self.retry.model_dump(exclude_none=True),
            recovery_strategy=None if self.recovery is None else self.recovery.strategy,
            recovery_max_attempts=None if self.recovery is None else self.recovery.max_attempts,
            order=self.order,
            priority=self.priority,
            on_busy=self.on_busy,
            parent_run_id=None if self.parent_run_id is None else RunId(_validate_id(self.parent_run_id)),
            command=self.command,
            metadata=self.metadata,
            idempotency_key=key,
        )


class BatchItem(RunBody):
    """One run of a batch."""

    session_id: str
    idempotency_key: str | None = None


class BatchBody(Body):
    """A batch of runs to submit. Each item is validated separately."""

    items: list[dict[str, Any]]


class CancelBody(Body):
    """Options for cancelling a run. By default, the worker's signal escalation sets the grace periods."""

    grace_seconds: Number | None = Field(default=None, ge=0, le=3600)
    force: bool = False

    @property
    def kill_after(self) -> timedelta | None:
        """Time from cancellation until the agent is killed, overriding the signal escalation."""
        if self.force:
            return timedelta(0)
        return None if self.grace_seconds is None else timedelta(seconds=self.grace_seconds)


class CordonBody(Body):
    """Options for cordoning a worker or pool. By default, the cordon never expires."""

    for_seconds: Number | None = Field(default=None, gt=0, le=2_592_000)


class DrainBody(Body):
    """Options for draining a worker or pool. Defaults come from the worker's settings."""

    deadline_seconds: Number | None = Field(default=None, ge=0, le=604_800)
    then: AtDeadline | None = None
    stay: bool = False

    @property
    def drain(self) -> DrainOptions:
        """The request as drain options."""
        seconds = self.deadline_seconds
        return DrainOptions(None if seconds is None else timedelta(seconds=seconds), self.then, self.stay)


class RunChanges(Body):
    """A new operator note for a run."""

    note: str


class InputBody(Body):
    """Input for a waiting run. `question` is the number of the question to answer, by default the pending one."""

    input: str
    question: int | None = Field(default=None, ge=1, le=2**31 - 1)


class WorkspaceBody(Body):
    """A workspace to create."""

    name: str
    weight: int = 1
    max_active_runs: int | None = None
    max_queued_runs: int | None = None
    runs_per_minute: int | None = None
    runs_burst: int | None = None
    recovery_strategy: Strategy | None = None
    recovery_max_attempts: int | None = None


class WorkspaceChanges(Body):
    """Changes to a workspace.

    Omitted fields are unchanged. Null removes a limit or restores the deployment's recovery setting.
    """

    weight: int = 1
    max_active_runs: int | None = None
    max_queued_runs: int | None = None
    runs_per_minute: int | None = None
    runs_burst: int | None = None
    recovery_strategy: Strategy | None = None
    recovery_max_attempts: int | None = None
    answers: list[dict[str, Any]] | None = None
    worktree: WorktreeBody | None = None


class KeyBody(Body):
    """An API key to create."""

    name: str
    workspace: str | None = None
    scopes: list[Scope] = Field(default_factory=lambda: [Scope.READ, Scope.RUN])
    expires_at: AwareDatetime | None = None


def session_id(text: str) -> SessionId:
    """Parse a session ID from a request body. Raises `NotFound` if it is malformed."""
    return SessionId(_validate_id(text))


def key_id(text: str) -> KeyId:
    """Convert a path parameter to a key ID."""
    return KeyId(text)
