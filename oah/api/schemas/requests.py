"""Schemas for request bodies and parameters. Admission rules are in `oah.core.policy.access.admission`."""

import re
from datetime import timedelta
from typing import Annotated, Any, Self

from fastapi import Header, Path, Query
from pydantic import AfterValidator, Field, ValidationError, model_validator

from oah.core.model.access.workspace import Scope
from oah.core.model.fields import SESSION_FIELDS, Update
from oah.core.model.fleet.drain import AtDeadline, DrainOptions
from oah.core.model.ids import KeyId, SessionId
from oah.core.model.messaging.message import WakeMode
from oah.core.options import Permissions, ProjectConfig
from oah.core.parsing.names import normalize_name
from oah.core.policy.recovery.lost_runs import Strategy
from oah.core.specs.base import Body, Instant, Number
from oah.core.specs.hosts import HostList
from oah.core.specs.repository import SecretRef
from oah.core.specs.run import RunSpec
from oah.core.specs.session import (
    MODEL_PATTERN,
    Effort,
    Instructions,
    McpServers,
    MemoryLimit,
    ProcessLimit,
    Senders,
    SessionKey,
    SessionSpec,
)
from oah.errors import InvalidRequest, NotFound

_ID = re.compile(r"^[A-Za-z0-9][A-Za-z0-9._:-]{0,127}\Z")
_CURSOR = re.compile(r"^[\x21-\x7e]{1,512}\Z")


def validate_id(text: str) -> str:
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


IdempotencyKey = Annotated[str | None, Header(alias="Idempotency-Key")]
PathId = Annotated[str, Path(), AfterValidator(validate_id)]
Cursor = Annotated[str | None, Query(), AfterValidator(_validate_cursor)]
Filter = Annotated[str | None, Query(), AfterValidator(_validate_filter)]
Limit = Annotated[int, Query(ge=1, le=500)]


class SessionBody(SessionSpec):
    """A session to create. With a run key, `agent` and `pool` default to those of the run's session."""

    workspace: str | None = Field(default=None, description="Workspace name or ID. Defaults to the key's workspace.")
    key: SessionKey | None = Field(default=None, description="Your name for the session while it is open.")


class KeyedSessionBody(SessionBody):
    """The open session that has `key`. Without `update`, the other fields apply only if it must be created."""

    key: SessionKey = Field(description="Your name for the session while it is open.")
    update: bool = Field(default=False, description="Give an open session these settings, from this run onwards.")


def _check_snapshot_name(name: str) -> str:
    if not re.fullmatch(r"s[0-9]{1,18}-[0-9]{1,18}-[0-9a-f]{16}(\.checkpoint)?\.snapshot", name):
        raise ValueError("expected the name that a warning about lost files gives, which ends in .snapshot")
    return name


class ForkBody(Body):
    """The point at which to fork a session."""

    run_id: str | None = Field(
        default=None, pattern=r"^[\w-]{1,128}$", description="A finished run. Default: the latest."
    )
    snapshot: Annotated[str, AfterValidator(_check_snapshot_name)] | None = Field(
        default=None, description="In place of `run_id`, the snapshot that a warning about lost files names."
    )
    rewind: bool = Field(
        default=False,
        description="Move the session's key to the fork, and close the session. `run_id` then defaults to the "
        "latest completed run.",
    )

    @model_validator(mode="after")
    def _check_rewind(self) -> Self:
        if self.rewind and self.snapshot is not None:
            raise ValueError("rewind takes a run_id, not a snapshot")
        return self


_FIXED_SESSION_FIELDS = (
    "key",
    "workspace",
    *(name for name, rule in SESSION_FIELDS.items() if rule.update is Update.FIXED),
)


class SessionChanges(Body):
    """Changes to a session. Omitted fields are unchanged."""

    title: str | None = Field(default=None, description="Display title.")
    labels: dict[str, str] = Field(default_factory=dict, description="Labels to filter by.")
    metadata: dict[str, Any] = Field(default_factory=dict, description="Any JSON data to store.")
    wake: WakeMode = Field(default=WakeMode.LAZY, description="`eager` starts the agent when a message arrives.")
    model: str | None = Field(default=None, pattern=MODEL_PATTERN, description="Name of the model.")
    effort: Effort | None = Field(default=None, description="Reasoning effort.")
    permissions: Permissions | None = Field(default=None, description="What the agent may do without asking.")
    own_permissions: bool = Field(
        default=False, description="Set by `oah exec --permissions own`. Any update of `permissions` clears it."
    )
    withdraw_approvals: bool = Field(
        default=False, description="Delete the approvals that the agent has saved, before its next run."
    )
    allowed_hosts: HostList | None = Field(default=None, description="The only hosts that the session may reach.")
    instructions: Instructions | None = Field(default=None, description="Text to add to the system prompt.")
    env: dict[str, str | SecretRef] | None = Field(default=None, description="Replaces all environment variables.")
    mcp_servers: McpServers | None = Field(default=None, description="Replaces all MCP servers.")
    project_config: ProjectConfig | None = Field(default=None, description="Source of the project's configuration.")
    max_memory_bytes: MemoryLimit | None = Field(default=None, description="Limit on the memory of all processes.")
    max_processes: ProcessLimit | None = Field(default=None, description="Limit on the number of processes.")
    messages_from: Senders | None = Field(default=None, description="The agents that may message the session.")

    @model_validator(mode="before")
    @classmethod
    def _reject_fixed_fields(cls, data: object) -> object:
        if names := [name for name in _FIXED_SESSION_FIELDS if isinstance(data, dict) and name in data]:
            fault = {"error": ValueError("cannot change in an existing session; create a new session")}
            raise ValidationError.from_exception_data(
                cls.__name__, [{"type": "value_error", "ctx": fault, "loc": (name,), "input": None} for name in names]
            )
        return data

    @property
    def changes(self) -> dict[str, Any]:
        """The fields that were given, in their stored form."""
        changes = self.model_dump(exclude_unset=True)
        if "mcp_servers" in changes:
            changes["mcp_servers"] = self.dump_fields(frozenset({"mcp_servers"})).get("mcp_servers") or None
        return changes


class RunBody(RunSpec):
    """A run to submit."""


class KeyedRunBody(RunBody):
    """A run to submit to the session that a key names."""

    session: KeyedSessionBody = Field(description="The session's key, and its fields in case it is new.")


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
    """A new operator note for a run, or a new limit on its cost."""

    note: str | None = Field(default=None, description="Text of the note.")
    max_cost_usd: Number | None = Field(
        default=None, gt=0, le=10**9, description="Replaces the run's limit, which also covers its children."
    )


class InputBody(Body):
    """Input for a waiting run. `question` is the number of the question to answer, by default the pending one."""

    input: str = Field(description="Text to send to the agent.")
    question: int | None = Field(default=None, ge=1, le=2**31 - 1, description="Number of the question to answer.")
    reason: str | None = Field(
        default=None, min_length=1, max_length=10_000, description="With a refusal, a text that tells the agent why."
    )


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


class ReservationBody(Body):
    """The workspaces to reserve a pool for."""

    workspaces: list[str] = Field(max_length=1_000, description="Workspace names or IDs.")


class KeyBody(Body):
    """An API key to create."""

    name: str = Field(description="Label for the key.")
    workspace: str | None = Field(default=None, description="Workspace name or ID. Defaults to the key's workspace.")
    scopes: list[Scope] = Field(
        default_factory=lambda: [Scope.READ, Scope.RUN], description="Defaults to `read` and `run`."
    )
    expires_at: Instant | None = Field(default=None, description="Expiry time. By default, the key never expires.")


def session_id(text: str) -> SessionId:
    """Parse a session ID from a request body. Raises `NotFound` if it is malformed."""
    return SessionId(validate_id(text))


def key_id(text: str) -> KeyId:
    """Convert a path parameter to a key ID."""
    return KeyId(text)
