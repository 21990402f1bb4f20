"""Schemas for request bodies and parameters. Admission rules are in `oah.core.policy.admission`."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Annotated, Any, get_args

from fastapi import Path, Query
from pydantic import AfterValidator, AwareDatetime, BaseModel, ConfigDict, Field, ValidationInfo, field_validator

from oah.core.model.drain import AtDeadline, DrainOptions
from oah.core.model.ids import KeyId, SessionId
from oah.core.model.message import WakeMode
from oah.core.model.run import OnBusy, OrderMode, RunClass
from oah.core.model.workspace import Scope
from oah.core.parsing.names import normalize_name
from oah.core.policy.recovery import Strategy
from oah.errors import InvalidRequest, NotFound
from oah.services.runs.submit import SubmitRequest

_ID = re.compile(r"^[A-Za-z0-9][A-Za-z0-9._:-]{0,127}\Z")
_CURSOR = re.compile(r"^[\x21-\x7e]{1,512}\Z")


def _validate_id(text: str) -> str:
    """Validate an ID, reporting a malformed one as not found."""
    if not _ID.match(text):
        raise NotFound(f"{text[:80]!r} is not a valid ID or name")
    return text


def _validate_cursor(text: str | None) -> str | None:
    if text is not None and not _CURSOR.match(text):
        raise InvalidRequest(
            "invalid pagination cursor", code="invalid_cursor", hint="use next_cursor from the previous page"
        )
    return text


def _validate_filter(text: str | None) -> str | None:
    if text is not None and not _ID.match(text):
        raise InvalidRequest(f"the filter value {text[:80]!r} is not a valid ID or name")
    return text


def split_names(values: list[str] | None) -> list[str]:
    """Normalize a repeated query parameter, which may also hold comma-separated names in any letter case."""
    return [normalize_name(name) for value in values or () for name in value.split(",")]


PathId = Annotated[str, Path(), AfterValidator(_validate_id)]
Cursor = Annotated[str | None, Query(), AfterValidator(_validate_cursor)]
Filter = Annotated[str | None, Query(), AfterValidator(_validate_filter)]
Limit = Annotated[int, Query(ge=1, le=500)]
Number = Annotated[float, Field(allow_inf_nan=False)]


class Body(BaseModel):
    """Base class for request bodies. Unknown fields are rejected, to catch typos."""

    model_config = ConfigDict(extra="forbid", populate_by_name=False)

    @field_validator("*", mode="before")
    @classmethod
    def _reject_stray_boolean(cls, value: object, info: ValidationInfo) -> object:
        """Reject a boolean in any other kind of field. pydantic would read `true` as the number 1."""
        if isinstance(value, bool) and info.field_name is not None:
            annotation = cls.model_fields[info.field_name].annotation
            if {bool, Any}.isdisjoint((annotation, *get_args(annotation))):
                raise ValueError("true and false are not valid here")
        return value


class SecretRef(BaseModel):
    """A reference to a secret, resolved when the agent starts."""

    model_config = ConfigDict(extra="forbid")
    secret: str = Field(description="Name of a secret that the worker has.")


class WorktreeBody(Body):
    """A git worktree to use as the working directory. The repository must exist on the workers."""

    repo: str = Field(description="Location of the repository.")
    ref: str | None = Field(default=None, description="Branch, tag or commit to start from.")


class SessionBody(Body):
    """A session to create. With a run key, `agent` and `pool` default to those of the run's session."""

    agent: str | None = Field(default=None, description="Name of the agent profile.")
    pool: str | None = Field(default=None, description="Name of the worker pool.")
    workspace: str | None = Field(default=None, description="Workspace name or ID. Defaults to the key's workspace.")
    title: str | None = Field(default=None, description="Display title.")
    wake: WakeMode = Field(default=WakeMode.LAZY, description="`eager` starts the agent when a message arrives.")
    cwd: str | None = Field(default=None, description="Absolute path of the working directory on the worker.")
    worktree: WorktreeBody | None = Field(default=None, description="Git worktree to work in.")
    env: dict[str, str | SecretRef] = Field(default_factory=dict, description="Environment variables for the agent.")
    labels: dict[str, str] = Field(default_factory=dict, description="Labels to filter by.")
    metadata: dict[str, Any] = Field(default_factory=dict, description="Any JSON data to store.")


class SessionChanges(Body):
    """Changes to a session. Omitted fields are unchanged."""

    title: str | None = Field(default=None, description="Display title.")
    labels: dict[str, str] = Field(default_factory=dict, description="Labels to filter by.")
    metadata: dict[str, Any] = Field(default_factory=dict, description="Any JSON data to store.")
    wake: WakeMode = Field(default=WakeMode.LAZY, description="`eager` starts the agent when a message arrives.")


class RetryBody(Body):
    """Retry policy for failed attempts. Omitted fields come from the profile."""

    initial_seconds: Number | None = Field(default=None, gt=0, description="Delay before the first retry.")
    factor: Number | None = Field(default=None, ge=1, description="Multiplier for each further delay.")
    max_seconds: Number | None = Field(default=None, gt=0, description="Longest delay.")
    jitter: Number | None = Field(default=None, ge=0, le=1, description="Fraction by which delays vary at random.")
    on: list[str] | None = Field(default=None, description="Error codes to retry.")


class RecoveryBody(Body):
    """Recovery policy for a run. Omitted fields come from the profile, workspace or deployment."""

    strategy: Strategy | None = Field(default=None, description="Action for a run that loses its worker.")
    max_attempts: int | None = Field(default=None, ge=0, le=1_000, description="Limit on recoveries.")


class RunBody(Body):
    """A run to submit."""

    input: str = Field(description="Text to send to the agent.")
    run_class: RunClass | None = Field(
        default=None, alias="class", description="Defaults to `interactive`, or to `subagent` for a child run."
    )
    delay_seconds: Number | None = Field(default=None, description="Time before the run becomes eligible.")
    run_at: AwareDatetime | None = Field(default=None, description="Earliest start time.")
    timeout_seconds: Number | None = Field(default=None, description="Maximum duration of one attempt.")
    deadline: AwareDatetime | None = Field(
        default=None, description="Time by which the run must finish, including retries."
    )
    start_timeout_seconds: Number | None = Field(default=None, description="Maximum wait before the first attempt.")
    idle_timeout_seconds: Number | None = Field(default=None, description="Maximum time without progress.")
    step_timeout_seconds: Number | None = Field(default=None, description="Default maximum duration of a step.")
    max_retries: int | None = Field(default=None, description="Retry limit. Defaults to the profile's.")
    retry: RetryBody | None = Field(default=None, description="Backoff, and the errors to retry.")
    recovery: RecoveryBody | None = Field(default=None, description="Policy to apply if the worker is lost.")
    order: OrderMode = Field(default=OrderMode.STRICT, description="Whether later runs wait for a retry.")
    priority: int = Field(
        default=0, description="From -100 to 100. Higher values start first within a class and workspace."
    )
    on_busy: OnBusy = Field(default=OnBusy.ENQUEUE, description="Action if the session already has work.")
    parent_run_id: str | None = Field(default=None, description="ID of the parent run.")
    command: bool = Field(default=False, description="Allow the input to be a command of the agent program.")
    metadata: dict[str, Any] = Field(default_factory=dict, description="Any JSON data to store.")

    def to_request(self, session_id: str, key: str | None) -> SubmitRequest:
        """Convert to a submit request. Raises `NotFound` if the parent run ID is malformed."""
        given = {name: getattr(self, name) for name in self.model_fields_set}
        if retry := given.get("retry"):
            given["retry"] = retry.model_dump(exclude_none=True)
        if recovery := given.pop("recovery", None):
            given.update(recovery_strategy=recovery.strategy, recovery_max_attempts=recovery.max_attempts)
        if (parent := given.get("parent_run_id")) is not None:
            _validate_id(parent)
        run_class = given.get("run_class") or (RunClass.INTERACTIVE if parent is None else RunClass.SUBAGENT)
        given.update(session_id=session_id, idempotency_key=key, run_class=run_class)
        return SubmitRequest(**given)


class BatchItem(RunBody):
    """One run of a batch. It is rejected unless it has `session_id` and `input`."""

    session_id: str = Field(description="Existing session to submit to.")
    idempotency_key: str | None = Field(default=None, description="Makes a repeated item return the first run.")


class BatchBody(Body):
    """A batch of runs to submit. Each item is validated separately."""

    items: list[dict[str, Any]] = Field(description="The runs, by default at most 1,000.")


class CancelBody(Body):
    """Options for cancelling a run. By default, the worker's signal escalation sets the grace periods."""

    grace_seconds: Number | None = Field(default=None, ge=0, le=3600, description="Time until the agent is killed.")
    force: bool = Field(default=False, description="Kill the agent immediately.")

    @property
    def kill_after(self) -> timedelta | None:
        """Time from cancellation until the agent is killed, overriding the signal escalation."""
        if self.force:
            return timedelta(0)
        return None if self.grace_seconds is None else timedelta(seconds=self.grace_seconds)


class CordonBody(Body):
    """Options for cordoning a worker or pool. By default, the cordon never expires."""

    for_seconds: Number | None = Field(default=None, gt=0, le=2_592_000, description="Duration of the cordon.")


class DrainBody(Body):
    """Options for draining a worker or pool. Defaults come from the worker's settings."""

    deadline_seconds: Number | None = Field(
        default=None, ge=0, le=604_800, description="Time allowed for runs to finish."
    )
    then: AtDeadline | None = Field(default=None, description="Action for unfinished runs at the deadline.")
    stay: bool = Field(default=False, description="Keep the process running after it has drained.")

    @property
    def drain(self) -> DrainOptions:
        """The request as drain options."""
        seconds = self.deadline_seconds
        return DrainOptions(None if seconds is None else timedelta(seconds=seconds), self.then, self.stay)


class RunChanges(Body):
    """A new operator note for a run."""

    note: str = Field(description="Text of the note.")


class InputBody(Body):
    """Input for a waiting run. `question` is the number of the question to answer, by default the pending one."""

    input: str = Field(description="Text to send to the agent.")
    question: int | None = Field(default=None, ge=1, le=2**31 - 1, description="Number of the question to answer.")


class WorkspaceBody(Body):
    """A workspace to create."""

    name: str = Field(description="Unique name.")
    weight: int = Field(default=1, description="Relative share of capacity under load.")
    max_active_runs: int | None = Field(default=None, description="Limit on concurrent runs.")
    max_queued_runs: int | None = Field(default=None, description="Limit on queued runs.")
    runs_per_minute: int | None = Field(default=None, description="Rate limit for submits.")
    runs_burst: int | None = Field(default=None, description="Number of submits allowed at once.")
    recovery_strategy: Strategy | None = Field(default=None, description="Action for runs that lose their worker.")
    recovery_max_attempts: int | None = Field(default=None, description="Limit on recoveries per run.")


class WorkspaceChanges(Body):
    """Changes to a workspace.

    Omitted fields are unchanged. Null removes a limit or restores the deployment's recovery setting.
    """

    weight: int = Field(default=1, description="Relative share of capacity under load.")
    max_active_runs: int | None = Field(default=None, description="Limit on concurrent runs.")
    max_queued_runs: int | None = Field(default=None, description="Limit on queued runs.")
    runs_per_minute: int | None = Field(default=None, description="Rate limit for submits.")
    runs_burst: int | None = Field(default=None, description="Number of submits allowed at once.")
    recovery_strategy: Strategy | None = Field(default=None, description="Action for runs that lose their worker.")
    recovery_max_attempts: int | None = Field(default=None, description="Limit on recoveries per run.")
    answers: list[dict[str, Any]] | None = Field(
        default=None, description="Rules that answer agents' questions automatically."
    )
    worktree: WorktreeBody | None = Field(default=None, description="Git worktree to work in.")


class KeyBody(Body):
    """An API key to create."""

    name: str = Field(description="Label for the key.")
    workspace: str | None = Field(default=None, description="Workspace name or ID. Defaults to the key's workspace.")
    scopes: list[Scope] = Field(
        default_factory=lambda: [Scope.READ, Scope.RUN], description="Defaults to `read` and `run`."
    )
    expires_at: AwareDatetime | None = Field(
        default=None, description="Expiry time. By default, the key never expires."
    )


def session_id(text: str) -> SessionId:
    """Parse a session ID from a request body. Raises `NotFound` if it is malformed."""
    return SessionId(_validate_id(text))


def key_id(text: str) -> KeyId:
    """Convert a path parameter to a key ID."""
    return KeyId(text)
