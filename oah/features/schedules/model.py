"""Schedules that submit runs at fixed times or for webhooks, and their firing history."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Any

from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.overlap import Overlap
from oah.core.model.runs.run import RunStatus
from oah.errors import RequestError


class FiringOutcome(StrEnum):
    """The result of a schedule firing."""

    SUBMITTED = "submitted"
    SKIPPED = "skipped"
    """The previous run had not ended, or a delivery met a pause or the hourly limit."""
    MISSED = "missed"
    """No scheduler handled the firing in time. `detail` gives the number of missed fire times."""
    REFUSED = "refused"
    """The run was not accepted; `detail` says why."""
    TRIGGERED = "triggered"
    """The schedule was triggered manually."""
    REPEATED = "repeated"
    """An equal delivery has already started a run."""
    IGNORED = "ignored"
    """The delivery's body did not match the selector."""


WITH_RUN = (FiringOutcome.SUBMITTED, FiringOutcome.TRIGGERED)
"""The outcomes of the firings that have produced a run."""
NEEDING_NO_RUN = (FiringOutcome.REPEATED, FiringOutcome.IGNORED)
"""The outcomes of the deliveries for which no run was wanted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Trigger:
    """The webhook that fires a schedule. `secret` is a name, and `key_from` is a selector."""

    secret: str
    key_from: str | None
    max_per_hour: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Schedule:
    """A schedule.

    Attributes:
        cron: Five fields, or six with seconds first. With a `webhook`, it is `@webhook`.
        session_id: Target session. If None, each run gets a new session.
        template: Submit options under `run`, and options for new sessions under `session`. With the name of a
            `change`, each firing starts that in the repositories that the session's `repository` matches.
        next_at: The next fire time, or None if there is none.
    """

    id: str
    workspace_id: WorkspaceId
    name: str
    cron: str
    timezone: str = "UTC"
    overlap: Overlap = Overlap.SKIP
    session_id: SessionId | None = None
    template: Mapping[str, Any] = field(default_factory=dict)
    webhook: Trigger | None = None
    paused: bool = False
    next_at: datetime | None = None
    last_at: datetime | None = None
    created_by: str = ""
    created_at: datetime
    updated_at: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class Firing:
    """One firing of a schedule, due at `fire_at` and processed at `at`."""

    schedule_id: str
    fire_at: datetime
    outcome: FiringOutcome
    at: datetime | None = None
    run_id: RunId | None = None
    run_status: RunStatus | None = field(default=None, compare=False)
    detail: str | None = None


MAX_DETAIL_LENGTH = 500


def build_refused_firing(schedule: Schedule, fire_at: datetime, error: RequestError) -> Firing:
    """Build the firing record for a run that was rejected."""
    detail = f"{error.code}: {error.message}"[:MAX_DETAIL_LENGTH]
    return Firing(schedule_id=schedule.id, fire_at=fire_at, outcome=FiringOutcome.REFUSED, detail=detail)
