"""Create, update and manually trigger schedules. Definitions are validated when they are saved."""

import contextlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import partial
from itertools import count
from typing import Any, cast

from oah.core.model.access.secret_use import SecretUse, SecretUser
from oah.core.model.ids import EpochId, SessionId, WorkspaceId
from oah.core.model.runs.overlap import Overlap
from oah.core.model.sessions.session import Session, SessionState
from oah.core.options import TRIGGERED, RunOptions
from oah.core.policy.access import admission
from oah.core.policy.delegation.inheritance import pick_provider_variables
from oah.core.policy.runs.cron_steps import refuse_long_steps
from oah.core.policy.sessions.keys import keep_omitted_restrictions
from oah.core.policy.sessions.settings import apply_columns, read_settings, to_columns
from oah.core.policy.webhooks.reserved_secrets import require_unreserved
from oah.core.policy.webhooks.triggers import validate_template, validate_trigger
from oah.core.specs.run import ScheduledRun
from oah.core.specs.session import ScheduledSession, SessionSpec
from oah.errors import Conflict, InvalidRequest, LeaseError, Unavailable
from oah.features.schedules.model import Firing, Schedule, Trigger
from oah.features.schedules.rules.deliveries import Delivery, adopt_session, read_delivery, require_recipient
from oah.features.schedules.services.change_firings import ChangeFirings
from oah.features.schedules.services.cron_times import CronSimTimes, load_timezone
from oah.features.schedules.sql.definitions import ScheduleRepository
from oah.features.schedules.sql.firings import FiringRepository
from oah.features.schedules.sql.records import DueRun, KeyedTarget, NewSchedule
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock, Ids
from oah.ports.store.changes import DueChange
from oah.ports.store.protocol import AcceptedRun, NewRun, SubmitLimits
from oah.ports.store.store import Store
from oah.services.runs import sessions, submit
from oah.services.runs.keyed_sessions import KeyedSessions, build_keyed_sessions

MAX_UPDATE_ATTEMPTS = 5
"""Maximum update attempts when the schedule changes concurrently."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleRequest:
    """An unvalidated schedule. Set either `session_id` or `session`, a template with or without a key."""

    workspace_id: WorkspaceId
    name: str
    cron: str
    timezone: str = "UTC"
    overlap: Overlap = Overlap.SKIP
    session_id: SessionId | None = None
    session: Mapping[str, Any] | None = None
    run: Mapping[str, Any] = field(default_factory=dict)
    change: str | None = None
    webhook: Trigger | None = None
    paused: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleService:
    """Manages schedules and prepares their runs. `agents` returns the allowed profiles; None allows any."""

    store: Store
    broker: Broker
    clock: Clock
    ids: Ids
    times: CronSimTimes
    changes: ChangeFirings
    epoch: Callable[[], EpochId | None]
    rules: admission.AdmissionRules = field(default_factory=admission.AdmissionRules)
    limits: SubmitLimits = field(default_factory=SubmitLimits)
    agents: Callable[[str], frozenset[str]] | None = None

    @property
    def _schedules(self) -> ScheduleRepository:
        return self.store.open(ScheduleRepository)

    def create(self, request: ScheduleRequest, *, by: str) -> Schedule:
        """Validate and store a schedule.

        Raises `InvalidRequest` (`invalid_cron`, `unknown_timezone`, `unknown_agent`), `PayloadTooLarge`, `NotFound` or
        `Conflict` (`name_taken`).
        """
        validate_trigger(request.cron, request.overlap, has_webhook=request.webhook is not None)
        next_at = None
        if request.webhook is None:
            self.times.validate(request.cron, request.timezone)
            refuse_long_steps(request.cron)
            next_at = self.times.next(request.cron, request.timezone, after=self.database_now())
        load_timezone(request.timezone)
        return self._schedules.create_schedule(
            NewSchedule(
                id=self.ids.new("sch"),
                workspace_id=request.workspace_id,
                name=admission.validate_name(request.name, field_name="schedule"),
                cron=request.cron,
                timezone=request.timezone,
                overlap=request.overlap,
                session_id=request.session_id,
                template=self._build_template(request),
                webhook=request.webhook,
                paused=request.paused,
                next_at=next_at,
                by=by,
            )
        )

    def update(self, named: str, workspace_id: WorkspaceId | None, changes: Mapping[str, Any], *, by: str) -> Schedule:
        """Update a schedule with fields of `ScheduleRequest`.

        Changing its timing or resuming it recomputes the next fire time from now. Raises the same errors as `create`.
        """
        for tries in count(1):
            before = self._schedules.get_schedule(named, workspace_id)
            values = self._prepare_changes(before, changes)
            try:
                return self._schedules.update_schedule(before.id, workspace_id, values, by=by, seen=before.updated_at)
            except Conflict as error:  # derived values need a fresh read
                if error.code != "schedule_changed" or tries == MAX_UPDATE_ATTEMPTS:
                    raise
        raise AssertionError

    def trigger(self, named: str, workspace_id: WorkspaceId | None, *, by: str, key: str | None = None) -> Firing:
        """Fire a schedule now, ignoring its overlap policy and keeping its next fire time.

        A repeated idempotency `key` returns its first firing. Raises `NotFound` or any submit error.
        """
        admission.validate_idempotency_key(key)
        schedule = self._schedules.get_schedule(named, workspace_id)
        if schedule.webhook is not None:
            message = f"schedule '{schedule.name}' needs a delivery's body, so it cannot be triggered"
            raise InvalidRequest(message, hint="post a body to the address that `oah schedule show` prints")
        due = self.prepare_firing(replace(schedule, overlap=Overlap.QUEUE), self.database_now(), by=by)
        if isinstance(due, DueRun):
            options = cast(RunOptions, {**due.run.options, TRIGGERED: True})
            due = replace(due, run=replace(due.run, options=options))
        result = self.store.open(FiringRepository).trigger(schedule, due, limits=self.limits, by=by, key=key)
        if result.accepted is not None:
            self.enqueue(result.accepted)
        if isinstance(due, DueChange):  # Start its first repositories at once. The leader starts any that are left.
            self.changes.advance(schedule.id)
        return result.firings[0]

    def prepare_firing(self, schedule: Schedule, fire_at: datetime, *, by: str) -> DueRun | DueChange:
        """Prepare the work of a fire time. Raises `InvalidRequest` or `PayloadTooLarge`."""
        if "change" in schedule.template:
            return self.changes.prepare(schedule, fire_at, by=by, overlap=schedule.overlap)
        return self.prepare_run(schedule, fire_at, by=by)

    def prepare_run(self, schedule: Schedule, fire_at: datetime, *, by: str) -> DueRun:
        """Prepare the run and any new session for a fire time. Raises `InvalidRequest` or `PayloadTooLarge`."""
        template, workspace_id = schedule.template, schedule.workspace_id
        if (keyed := self._find_keyed_sessions(template, workspace_id, by=by)) is not None:
            return self._prepare_keyed_run(template, keyed, keyed.open(None, {})[0], fire_at, by=by)
        session, run = self._prepare(template, workspace_id, schedule.session_id, by=by)
        return DueRun(fire_at=fire_at, run=run, session=session)

    def prepare_delivery(
        self, template: Mapping[str, Any], workspace_id: WorkspaceId, schedule_id: str, delivery: Delivery, *, by: str
    ) -> DueRun:
        """Prepare a delivery's run, and a session unless its key has one. Stores nothing, and raises `RequestError`."""
        validate_template(template, None)
        attachments = [*template["run"].get("attachments", ()), delivery.attachment]
        template = {"session": template.get("session") or {}, "run": {**template["run"], "attachments": attachments}}
        key, at = delivery.key, self.clock.now()
        if key and (session := self.store.sessions.find_keyed_session(workspace_id, key, idempotency_key=None)):
            require_recipient(session, schedule_id, self.rules)
            keyed = self._build_keyed_sessions(template, workspace_id, key, by=by)
            return self._prepare_keyed_run(template, keyed, session, at, by=by)
        spec = ScheduledSession.parse_stored(template["session"], "session")
        new = adopt_session(self._prepare_session(workspace_id, by, spec), schedule_id)
        require_recipient(new, schedule_id, self.rules)
        run = self._prepare_submit(template, workspace_id, new.id, lambda: new, by=by)
        return DueRun(fire_at=at, run=run, session=new, new_key=key)

    def enqueue(self, accepted: AcceptedRun) -> None:
        """Enqueue a committed run on a best-effort basis."""
        with contextlib.suppress(Unavailable, LeaseError):  # the relay retries
            submit.enqueue_accepted(self.broker, self.store, self.epoch(), [accepted])

    def _prepare_changes(self, before: Schedule, changes: Mapping[str, Any]) -> dict[str, Any]:
        """Validate the changes and add the derived template and next fire time."""
        values = dict(changes)
        if "name" in values:
            admission.validate_name(values["name"], field_name="schedule")
        cron = values.get("cron", before.cron)
        webhook = values.get("webhook", before.webhook)
        if (webhook is None) != (before.webhook is None):
            raise InvalidRequest("a schedule cannot change between a time and a webhook", hint="create another one")
        validate_trigger(cron, Overlap(values.get("overlap", before.overlap)), has_webhook=webhook is not None)
        if "input" in values:
            values["run"] = {**(values.get("run") or before.template.get("run", {})), "input": values.pop("input")}
        if {"run", "session", "session_id", "change", "webhook"} & values.keys():
            request = _merge_template(before, values)
            values = {name: value for name, value in values.items() if name not in ("run", "session", "change")}
            values["template"] = self._build_template(request)
            if request.session_id != before.session_id:
                values["session_id"] = request.session_id
        if webhook is None:
            return values | self._prepare_next_time(before, values)
        load_timezone(values.get("timezone", before.timezone))
        return values

    def _prepare_next_time(self, before: Schedule, values: Mapping[str, Any]) -> dict[str, Any]:
        """Validate a changed timing, and return the new `next_at` if there is one."""
        cron, timezone = values.get("cron", before.cron), values.get("timezone", before.timezone)
        resumed = before.paused and values.get("paused") is False
        ended = before.next_at is None and not values.get("paused", before.paused)  # retry a stopped schedule
        if (cron, timezone) == (before.cron, before.timezone) and not (resumed or ended):
            return {}
        self.times.validate(cron, timezone)
        if cron != before.cron:
            refuse_long_steps(cron)
        return {"next_at": self.times.next(cron, timezone, after=self.database_now())}

    def database_now(self) -> datetime:
        """Return the database's current time."""
        return datetime.fromtimestamp(self.store.now(), UTC)

    def _prepare(
        self, template: Mapping[str, Any], workspace_id: WorkspaceId, session_id: SessionId | None, *, by: str = ""
    ) -> tuple[Session | None, NewRun]:
        """Build the run of a template, and a session for it unless `session_id` names one."""
        if session_id is not None:
            get_session = partial(self.store.sessions.get_session, session_id, workspace_id)
            return None, self._prepare_submit(template, workspace_id, session_id, get_session, by=by)
        spec = ScheduledSession.parse_stored(template.get("session"), "session")
        session = self._prepare_session(workspace_id, by, spec)
        return session, self._prepare_submit(template, workspace_id, session.id, lambda: session, by=by)

    def _find_keyed_sessions(
        self, template: Mapping[str, Any], workspace_id: WorkspaceId, *, by: str
    ) -> KeyedSessions | None:
        """Return the service for the template's session key, if it names one."""
        if (key := (template.get("session") or {}).get("key")) is None:
            return None
        return self._build_keyed_sessions(template, workspace_id, key, by=by)

    def _build_keyed_sessions(
        self, template: Mapping[str, Any], workspace_id: WorkspaceId, key: str, *, by: str
    ) -> KeyedSessions:
        spec = ScheduledSession.parse_stored(template["session"], "session")
        prepare = partial(self._prepare_session, workspace_id, by)
        return build_keyed_sessions(
            self.store, self.broker, prepare, spec, workspace_id=workspace_id, key=key, rules=self.rules, by=by
        )

    def _prepare_keyed_run(
        self, template: Mapping[str, Any], keyed: KeyedSessions, session: Session, fire_at: datetime, *, by: str
    ) -> DueRun:
        """Prepare a run for the key's `session`. The template's settings apply to that run alone."""
        own = None
        if template["session"].get("update", True):
            requested = keyed.resolve_settings(session)
            provider = pick_provider_variables(requested, self.rules)
            settings = keep_omitted_restrictions(keyed.spec, requested, session, self.rules, provider=provider)
            own = apply_columns(session, to_columns(read_settings(settings)))
        run = self._prepare_submit(template, session.workspace_id, session.id, lambda: own or session, by=by)
        run = run if own else keyed.require_restrictions(run)
        return DueRun(fire_at=fire_at, run=run, session=None, keyed=KeyedTarget(own))

    def _prepare_session(self, workspace_id: WorkspaceId, by: str, spec: SessionSpec) -> Session:
        return sessions.prepare(
            self.store,
            self.clock,
            self.ids,
            spec,
            workspace_id=workspace_id,
            agents=self.agents,
            rules=self.rules,
            by=by,
        )

    def _prepare_submit(
        self,
        template: Mapping[str, Any],
        workspace_id: WorkspaceId,
        session_id: SessionId,
        get_session: Callable[[], Session],
        *,
        by: str,
    ) -> NewRun:
        spec = ScheduledRun.parse(template.get("run"), "run")
        submit.check_agent_options(spec, self.rules, get_session)
        return submit.prepare(
            self.store.runs,
            self.clock,
            self.ids,
            spec,
            session_id=session_id,
            workspace_id=workspace_id,
            rules=self.rules,
            by=by,
        )

    def _build_webhook_template(self, request: ScheduleRequest, webhook: Trigger) -> dict[str, Any]:
        """Build the template of a schedule with a webhook, validating it as if a delivery arrived now."""
        template = {"run": dict(request.run), "session": dict(request.session or {})}
        validate_template({**template, "change": request.change}, request.session_id)
        due = self.prepare_delivery(template, request.workspace_id, "", read_delivery("", None, b"{}"), by="")
        assert due.session is not None  # the delivery has no key
        require_unreserved(due.session, [SecretUse(webhook.secret, SecretUser.SCHEDULE, request.name)])
        return template

    def _build_template(self, request: ScheduleRequest) -> dict[str, Any]:
        """Build the run and session template, validating it as if the schedule fired now."""
        if request.webhook is not None:
            return self._build_webhook_template(request, request.webhook)
        workspace_id, change = request.workspace_id, request.change
        session_id, session = request.session_id, request.session
        if (session_id is None) == (session is None):
            raise InvalidRequest("a schedule needs exactly one of session_id and session (a template for new sessions)")
        if (
            session_id is not None
            and self.store.sessions.get_session(session_id, workspace_id).state is not SessionState.OPEN
        ):
            raise Conflict(f"session {session_id} is closed and does not accept runs", code="session_closed")
        template = {"run": dict(request.run), **({} if session is None else {"session": dict(session)})}
        if (keyed := self._find_keyed_sessions(template, workspace_id, by="")) is not None:
            if change is not None:
                raise InvalidRequest("a schedule for a change cannot name a session key")
            found = self.store.sessions.find_keyed_session(workspace_id, keyed.key, idempotency_key=None)
            self._prepare_keyed_run(template, keyed, found or keyed.prepare(keyed.spec), self.clock.now(), by="")
            return template
        if session is not None and {"key", "update"} & session.keys():
            raise InvalidRequest("session.key is missing", hint="give a key, or omit session.key and session.update")
        if change is None:
            self._prepare(template, workspace_id, session_id)
            return template
        self.changes.validate(workspace_id, {**template, "change": change})
        return {**template, "change": change}


def _merge_template(before: Schedule, changes: Mapping[str, Any]) -> ScheduleRequest:
    """Return a schedule with the changes that concern its template. A new `session` replaces its `session_id`."""
    session = changes.get("session")
    session_id = changes.get("session_id", before.session_id if session is None else None)
    if session is None and session_id is None:
        session = before.template.get("session")
    return ScheduleRequest(
        workspace_id=before.workspace_id,
        name=before.name,
        cron=before.cron,
        session_id=session_id,
        session=session,
        run=changes.get("run") or before.template.get("run", {}),
        change=changes.get("change", before.template.get("change")),
        webhook=changes.get("webhook", before.webhook),
    )
