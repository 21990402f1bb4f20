"""Interfaces for cron schedules, which submit a run exactly once per fire time.

Only the database clock determines what is due, so controller clock skew has no effect. One transaction creates the run
and any new session, inserts a firing keyed by schedule and fire time, and advances the schedule by compare-and-set.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.overlap import Overlap
from oah.core.model.sessions.session import Session
from oah.errors import RequestError
from oah.features.schedules.model import Firing, Schedule, Trigger
from oah.ports.store.types import AcceptedRun, NewRun


@dataclass(frozen=True, slots=True, kw_only=True)
class NewSchedule:
    """A schedule to create. The caller computes `next_at` from the database clock."""

    id: str
    workspace_id: WorkspaceId
    name: str
    cron: str
    timezone: str
    overlap: Overlap
    session_id: SessionId | None
    template: Mapping[str, Any] = field(default_factory=dict)
    webhook: Trigger | None = None
    paused: bool = False
    next_at: datetime | None
    by: str


@dataclass(frozen=True, slots=True)
class DueSchedule:
    """A due schedule, with the facts that its overlap rule needs.

    Attributes:
        unfinished: Its runs that have not ended, oldest first. They include triggered ones.
        stopped_at: The latest end of one of its runs that was asked to stop.
    """

    schedule: Schedule
    unfinished: tuple[RunId, ...] = ()
    stopped_at: datetime | None = None


@dataclass(frozen=True, slots=True)
class KeyedTarget:
    """The session that has a schedule's key. `settings` is that session with the run's own settings, if it has any."""

    settings: Session | None


@dataclass(frozen=True, slots=True, kw_only=True)
class DueRun:
    """The run to submit for a fire time. `session` is a session to create, or None if it already exists.

    A new session is for a single use, unless it gets `new_key`. `keyed` is set if an existing session has a key.
    """

    fire_at: datetime
    run: NewRun
    session: Session | None
    keyed: KeyedTarget | None = None
    new_key: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class FireResult:
    """The firings recorded for a due schedule, and the submitted run or a delivery's refusal, if any."""

    firings: Sequence[Firing]
    accepted: AcceptedRun | None = None
    refusal: RequestError | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class NextFiring:
    """The stored next fire time of a schedule that is not paused, and the expression from which it was computed."""

    schedule_id: str
    name: str
    cron: str
    timezone: str
    next_at: datetime
