"""Create, update and manually trigger schedules. Definitions are validated when they are saved."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import count
from typing import Any

from oah.core.model.ids import EpochId, SessionId, WorkspaceId
from oah.core.model.run import OnBusy, RunClass
from oah.core.model.schedule import Firing, FiringOutcome, Overlap, Schedule
from oah.core.model.session import Session, SessionState
from oah.core.policy import admission
from oah.errors import Conflict, InvalidRequest, LeaseError, Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock, Ids
from oah.ports.store.protocol import AcceptedRun, Store, SubmitLimits
from oah.ports.store.schedules import CronTimes, DueRun, NewSchedule
from oah.services.runs import sessions, submit

RUN_FIELDS = frozenset(
    {
        "input", "class", "priority", "timeout_seconds", "start_timeout_seconds", "idle_timeout_seconds",
        "step_timeout_seconds", "max_retries", "retry", "recovery", "command", "metadata",
    }
)  # fmt: skip
SESSION_FIELDS = frozenset({"agent", "pool", "title", "cwd", "env", "labels", "metadata"})
MAX_UPDATE_ATTEMPTS = 5
"""Maximum update attempts when the schedule changes concurrently."""
_FIELD_ALIASES = {"class": "run_class"}


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleRequest:
    """An unvalidated schedule. Set either `session_id` or `session`, a template for one new session per run."""

    workspace_id: WorkspaceId
    name: str
    cron: str
    timezone: str = "UTC"
    overlap: Overlap = Overlap.SKIP
    session_id: SessionId | None = None
    session: Mapping[str, Any] | None = None
    run: Mapping[str, Any] = field(default_factory=dict)
    paused: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleService:
    """Manages schedules and prepares their runs. `agents` returns the allowed profiles; None allows any."""

    store: Store
    broker: Broker
    clock: Clock
    ids: Ids
    times: CronTimes
    epoch: Callable[[], EpochId | None]
    rules: admission.Rules = field(default_factory=admission.Rules)
    limits: SubmitLimits = field(default_factory=SubmitLimits)
    agents: Callable[[], frozenset[str]] | None = None

    def create(self, asked: ScheduleRequest, *, by: str) -> Schedule:
        """Validate and store a schedule.

        Raises `InvalidRequest` (`invalid_cron`, `unknown_timezone`, `unknown_agent`), `PayloadTooLarge`, `NotFound` or
        `Conflict` (`name_taken`).
        """
        self.times.validate(asked.cron, asked.timezone)
        return self.store.schedules.create_schedule(
            NewSchedule(
                id=self.ids.new("sch"),
                workspace_id=asked.workspace_id,
                name=admission.validate_name(asked.name, field_name="schedule"),
                cron=asked.cron,
                timezone=asked.timezone,
                overlap=asked.overlap,
                session_id=asked.session_id,
                template=self._build_template(asked.workspace_id, asked.session_id, asked.session, asked.run),
                paused=asked.paused,
                next_at=self.times.next(asked.cron, asked.timezone, after=self.database_now()),
                by=by,
            )
        )

    def update(self, named: str, workspace_id: WorkspaceId | None, changes: Mapping[str, Any], *, by: str) -> Schedule:
        """Update a schedule with fields of `ScheduleRequest`.

        Changing its timing or resuming it recomputes the next fire time from now. Raises the same errors as `create`.
        """
        for tries in count(1):
            before = self.store.schedules.get_schedule(named, workspace_id)
            values = self._prepare_changes(before, changes)
            try:
                return self.store.schedules.update_schedule(
                    before.id, workspace_id, values, by=by, seen=before.updated_at
                )
            except Conflict as error:  # derived values need a fresh read
                if error.code != "schedule_changed" or tries == MAX_UPDATE_ATTEMPTS:
                    raise
        raise AssertionError

    def trigger(self, named: str, workspace_id: WorkspaceId | None, *, by: str) -> Firing:
        """Fire a schedule now, ignoring its overlap policy and keeping its next fire time.

        Raises `NotFound` or any submit error.
        """
        schedule = self.store.schedules.get_schedule(named, workspace_id)
        due = self.prepare_run(schedule, self.database_now(), by=by)
        accepted = self.store.firings.trigger(schedule, due, limits=self.limits, by=by)
        self.enqueue(accepted)
        return Firing(
            schedule_id=schedule.id,
            fire_at=due.fire_at,
            at=due.fire_at,
            outcome=FiringOutcome.TRIGGERED,
            run_id=accepted.run.id,
            detail=by,
        )

    def prepare_run(self, schedule: Schedule, fire_at: datetime, *, by: str) -> DueRun:
        """Prepare the run and any new session for a fire time. Raises `InvalidRequest` or `PayloadTooLarge`."""
        try:
            session = None if schedule.session_id is not None else self._prepare_session(schedule)
            session_id = schedule.session_id if session is None else session.id
            assert session_id is not None  # either stored or newly generated
            run = submit.prepare(
                self.store.runs,
                self.clock,
                self.ids,
                _build_submit_request(schedule.template.get("run") or {}, session_id),
                workspace_id=schedule.workspace_id,
                rules=self.rules,
                by=by,
            )
        except (TypeError, ValueError, LookupError, AttributeError) as error:  # saved by another release
            raise InvalidRequest(f"the schedule's run or session is invalid: {error}") from error
        return DueRun(fire_at=fire_at, run=run, session=session)

    def enqueue(self, accepted: AcceptedRun) -> None:
        """Enqueue a committed run on a best-effort basis."""
        with contextlib.suppress(Unavailable, LeaseError):  # the relay retries
            submit.enqueue_accepted(self.broker, self.store, self.epoch(), [accepted])

    def _prepare_changes(self, before: Schedule, changes: Mapping[str, Any]) -> dict[str, Any]:
        """Validate the changes and add the derived template and next fire time."""
        values = dict(changes)
        if "name" in values:
            admission.validate_name(values["name"], field_name="schedule")
        if {"run", "session", "session_id"} & values.keys():
            session = values.pop("session", None)
            if session is not None and values.get("session_id") is None:
                values["session_id"] = None
            session_id = values.get("session_id", before.session_id)
            if session is None and session_id is None:
                session = before.template.get("session")
            run = values.pop("run", None) or before.template["run"]
            values["template"] = self._build_template(before.workspace_id, session_id, session, run)
        cron, timezone = values.get("cron", before.cron), values.get("timezone", before.timezone)
        resumed = before.paused and values.get("paused") is False
        ended = before.next_at is None and not values.get("paused", before.paused)  # retry a stopped schedule
        if (cron, timezone) != (before.cron, before.timezone) or resumed or ended:
            self.times.validate(cron, timezone)
            values["next_at"] = self.times.next(cron, timezone, after=self.database_now())
        return values

    def database_now(self) -> datetime:
        """Return the database's current time."""
        return datetime.fromtimestamp(self.store.now(), UTC)

    def _prepare_session(self, schedule: Schedule) -> Session:
        request = _build_session_request(schedule.template.get("session") or {}, schedule.workspace_id)
        known = self.agents or (lambda: frozenset({request.agent}))
        return sessions.prepare(self.store.access, self.clock, self.ids, request, agents=known, rules=self.rules)

    def _build_template(
        self,
        workspace_id: WorkspaceId,
        session_id: SessionId | None,
        session: Mapping[str, Any] | None,
        run: Mapping[str, Any],
    ) -> dict[str, Any]:
        """Build the run and session template, validating it as if the schedule fired now."""
        if (session_id is None) == (session is None):
            raise InvalidRequest("a schedule needs exactly one of session_id and session (a template for new sessions)")
        if unknown := (set(run) - RUN_FIELDS) | (set(session or {}) - SESSION_FIELDS):
            raise InvalidRequest(f"unknown fields in the schedule's run or session: {', '.join(sorted(unknown))}")
        if session_id is not None:
            if self.store.sessions.get_session(session_id, workspace_id).state is not SessionState.OPEN:
                raise Conflict(f"session {session_id} is closed and does not accept runs", code="session_closed")
        else:
            request = _build_session_request(session or {}, workspace_id)
            sessions.validate_request(
                request, agents=self.agents or (lambda: frozenset({request.agent})), rules=self.rules
            )
        submit.prepare(
            self.store.runs,
            self.clock,
            self.ids,
            _build_submit_request(run, session_id or SessionId("ses_none")),
            workspace_id=workspace_id,
            rules=self.rules,
        )
        return {"run": dict(run), **({} if session is None else {"session": dict(session)})}


def _build_submit_request(run: Mapping[str, Any], session_id: SessionId) -> submit.SubmitRequest:
    if "input" not in run:
        raise InvalidRequest("a schedule's run needs an input")
    values = {_FIELD_ALIASES.get(name, name): value for name, value in run.items() if name != "recovery"}
    recovery = run.get("recovery") or {}
    try:
        if "run_class" in values:
            values["run_class"] = RunClass(values["run_class"])
        return submit.SubmitRequest(
            session_id=session_id,
            on_busy=OnBusy.ENQUEUE,
            recovery_strategy=recovery.get("strategy"),
            recovery_max_attempts=recovery.get("max_attempts"),
            **values,
        )
    except (TypeError, ValueError) as error:
        raise InvalidRequest(f"the schedule's run is invalid: {error}") from error


def _build_session_request(session: Mapping[str, Any], workspace_id: WorkspaceId) -> sessions.SessionRequest:
    if not session.get("agent"):
        raise InvalidRequest("a schedule's session needs an agent")
    try:
        return sessions.SessionRequest(workspace_id=workspace_id, **session)
    except TypeError as error:  # fields saved by a newer release
        raise InvalidRequest(f"the schedule's session is invalid: {error}") from error
