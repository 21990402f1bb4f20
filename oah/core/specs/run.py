"""The fields of a new run."""

from collections.abc import Mapping
from typing import Any, ClassVar, Literal

from pydantic import Field, field_validator

from oah.core.model.runs.run import OnBusy, OrderMode, RecoveryStrategy, RunClass
from oah.core.options import RunOptions
from oah.core.parsing.plain_schema import is_plain
from oah.core.parsing.structured_output import compile_schema
from oah.core.specs.agent import AttachmentBody
from oah.core.specs.base import Body, Instant, Number, Restricted
from oah.core.specs.repository import PublishSpec


class RetryBody(Body):
    """Retry policy for failed attempts. Omitted fields come from the profile."""

    initial_seconds: Number | None = Field(default=None, gt=0, description="Delay before the first retry.")
    factor: Number | None = Field(default=None, ge=1, description="Multiplier for each further delay.")
    max_seconds: Number | None = Field(default=None, gt=0, description="Longest delay.")
    jitter: Number | None = Field(default=None, ge=0, le=1, description="Fraction by which delays vary at random.")
    on: list[str] | None = Field(default=None, description="Error codes to retry.")


class RecoveryBody(Body):
    """Recovery policy for a run. Omitted fields come from the profile, workspace or deployment."""

    strategy: RecoveryStrategy | None = Field(default=None, description="Action for a run that loses its worker.")
    max_attempts: int | None = Field(default=None, ge=0, le=1_000, description="Limit on recoveries.")


class RunSpec(Body):
    """A run to submit."""

    input: str = Field(description="Text to send to the agent.")
    run_class: RunClass | None = Field(
        default=None, alias="class", description="Defaults to `interactive`, or to `subagent` for a child run."
    )
    delay_seconds: Number | None = Field(default=None, description="Time before the run becomes eligible.")
    run_at: Instant | None = Field(default=None, description="Earliest start time.")
    after: list[str] = Field(default=[], max_length=1_000, description="IDs of the runs that must complete first.")
    after_failure: Literal["cancel", "run"] = Field(
        default="cancel", description="Action if a run in `after` does not complete."
    )
    timeout_seconds: Number | None = Field(default=None, description="Maximum duration of one attempt.")
    deadline: Instant | None = Field(default=None, description="Time by which the run must finish, including retries.")
    start_timeout_seconds: Number | None = Field(default=None, description="Maximum wait before the first attempt.")
    idle_timeout_seconds: Number | None = Field(default=None, description="Maximum time without progress.")
    step_timeout_seconds: Number | None = Field(default=None, description="Default maximum duration of a step.")
    model_timeout_seconds: Number | None = Field(
        default=None, gt=0, le=10**8, description="Maximum duration of a model call. Defaults to the step timeout."
    )
    max_tokens: int | None = Field(
        default=None, ge=1, le=10**15, description="Limit on input plus output tokens, including child runs."
    )
    max_cost_usd: Number | None = Field(
        default=None, gt=0, le=10**9, description="Limit on the cost in US dollars, including child runs."
    )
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
    attachments: list[AttachmentBody] = Field(default=[], max_length=20, description="Files to send with the input.")
    output_schema: dict[str, Any] | None = Field(default=None, description="JSON Schema that the reply must satisfy.")
    require_check: bool = Field(default=False, description="Run the repository's check even if no file has changed.")
    publish: PublishSpec | None = Field(default=None, description="Commit and push once the run's check has passed.")
    metadata: dict[str, Any] = Field(default_factory=dict, description="Any JSON data to store.")

    @field_validator("output_schema")
    @classmethod
    def _check_schema(cls, schema: dict[str, Any] | None) -> dict[str, Any] | None:
        if schema is not None and is_plain(schema):  # `submit.prepare` checks any other, within limits.
            compile_schema(schema)
        return schema

    @property
    def effective_class(self) -> RunClass:
        """The requested class, or its default."""
        return self.run_class or (RunClass.INTERACTIVE if self.parent_run_id is None else RunClass.SUBAGENT)

    @property
    def options(self) -> RunOptions:
        """The fields that have no column of their own."""
        options: RunOptions = self.dump_fields(RunOptions.__optional_keys__)
        return options


class ScheduledRun(RunSpec, Restricted):
    """Template for scheduled runs."""

    excluded: ClassVar[Mapping[str, str]] = {
        "run_at": "the cron expression sets the start time",
        "delay_seconds": "the cron expression sets the start time",
        "deadline": "a fixed time cannot apply to every firing",
        "on_busy": "the schedule's overlap policy applies",
        **dict.fromkeys(("parent_run_id", "after", "after_failure"), "a schedule outlives any other run"),
    }

    run_class: RunClass = Field(default=RunClass.BACKGROUND, alias="class", description="Scheduling class.")


class BusRun(RunSpec, Restricted):
    """The run that a bus request starts."""

    excluded: ClassVar[Mapping[str, str]] = {
        "input": "the payload is the input",
        "deadline": "the request's own deadline applies",
        **dict.fromkeys(("on_busy", "after", "after_failure"), "the requests of a route are queued in order"),
    }

    input: str = ""
