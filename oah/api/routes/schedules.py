"""Routes for cron schedules."""

from __future__ import annotations

from typing import Any

from fastapi import APIRouter
from pydantic import Field
from starlette.responses import Response

from oah.api.auth import Caller, needs_scope
from oah.api.schemas.requests import Body, Cursor, Filter, Limit, Number, PathId, RecoveryBody, RetryBody, SecretRef
from oah.api.schemas.responses import Document, format_timestamp, json_response, page_response
from oah.api.state import ApiState, ApiStateDep
from oah.core.model.ids import SessionId
from oah.core.model.run import RunClass
from oah.core.model.schedule import Firing, Overlap, Schedule
from oah.core.model.workspace import Scope
from oah.services.access import workspaces
from oah.services.monitoring import snapshots as inspect
from oah.services.schedules.definitions import ScheduleRequest, ScheduleService

router = APIRouter(prefix="/v1", tags=["schedules"])


class ScheduledRun(Body):
    """Template for scheduled runs. Fields are as in POST /sessions/{id}/runs."""

    input: str
    run_class: RunClass = Field(default=RunClass.BACKGROUND, alias="class")
    timeout_seconds: Number | None = None
    start_timeout_seconds: Number | None = None
    idle_timeout_seconds: Number | None = None
    step_timeout_seconds: Number | None = None
    max_retries: int | None = None
    retry: RetryBody | None = None
    recovery: RecoveryBody | None = None
    priority: int = 0
    command: bool = False
    metadata: dict[str, Any] = Field(default_factory=dict)


class ScheduledSession(Body):
    """Template for each run's own session. Fields are as in POST /sessions; refer to secrets by name."""

    agent: str
    pool: str = "default"
    title: str | None = None
    cwd: str | None = None
    env: dict[str, str | SecretRef] = Field(default_factory=dict)
    labels: dict[str, str] = Field(default_factory=dict)
    metadata: dict[str, Any] = Field(default_factory=dict)


class ScheduleBody(Body):
    """A schedule to create. Set either `session_id` to reuse one session, or `session` to create one per run."""

    name: str
    cron: str = Field(max_length=200)
    timezone: str = Field(default="UTC", max_length=100)
    overlap: Overlap = Overlap.SKIP
    session_id: str | None = None
    session: ScheduledSession | None = None
    run: ScheduledRun
    workspace: str | None = None
    paused: bool = False


class ScheduleChanges(Body):
    """Changes to a schedule. Omitted fields are unchanged."""

    name: str = ""
    cron: str = Field(default="", max_length=200)
    timezone: str = Field(default="UTC", max_length=100)
    overlap: Overlap = Overlap.SKIP
    session_id: str | None = None
    session: ScheduledSession | None = None
    run: ScheduledRun | None = None
    paused: bool = False


class SchedulePreviewBody(Body):
    """A cron expression to preview."""

    cron: str = Field(max_length=200)
    timezone: str = Field(default="UTC", max_length=100)
    count: int = Field(default=5, ge=1, le=100)


@router.post("/schedules", status_code=201, **needs_scope(Scope.RUN))
def create_schedule(body: ScheduleBody, state: ApiStateDep, caller: Caller) -> Response:
    """Create a schedule. It first fires at the next matching time."""
    request = ScheduleRequest(
        workspace_id=workspaces.resolve(state.context.store.access, body.workspace, caller.workspace_id),
        name=body.name,
        cron=body.cron,
        timezone=body.timezone,
        overlap=body.overlap,
        session_id=None if body.session_id is None else SessionId(body.session_id),
        session=_dump_template(body.session),
        run=_dump_template(body.run) or {},
        paused=body.paused,
    )
    created = build_schedule_service(state).create(request, by=caller.actor)
    return json_response(schedule_document(created), 201, {"location": f"/v1/schedules/{created.id}"})


@router.post("/schedules:preview", **needs_scope(Scope.READ))
def preview(body: SchedulePreviewBody, state: ApiStateDep, caller: Caller) -> Response:
    """Describe a cron expression and list its next fire times, without creating a schedule."""
    service = build_schedule_service(state)
    service.times.validate(body.cron, body.timezone)
    found: list[str | None] = []
    at = service.database_now()
    while len(found) < body.count:
        following = service.times.next(body.cron, body.timezone, after=at)
        if following is None:
            break
        found.append(format_timestamp(following))
        at = following
    return json_response(
        {"cron": body.cron, "timezone": body.timezone, "told": service.times.describe(body.cron), "times": found}
    )


@router.get("/schedules", **needs_scope(Scope.READ))
def list_schedules(
    state: ApiStateDep, caller: Caller, workspace: Filter = None, cursor: Cursor = None, limit: Limit = 100
) -> Response:
    """List schedules, newest first."""
    store = state.context.store
    where = (
        caller.workspace_id if workspace is None else workspaces.resolve(store.access, workspace, caller.workspace_id)
    )
    found = store.schedules.list_schedules(where, cursor=cursor, limit=limit)
    return page_response(map(schedule_document, found.items), found.next_cursor)


@router.get("/schedules/{schedule_id}", **needs_scope(Scope.READ))
def show_schedule(schedule_id: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Get a schedule by ID or name."""
    return json_response(
        schedule_document(state.context.store.schedules.get_schedule(schedule_id, caller.workspace_id))
    )


@router.patch("/schedules/{schedule_id}", **needs_scope(Scope.RUN))
def change_schedule(schedule_id: PathId, body: ScheduleChanges, state: ApiStateDep, caller: Caller) -> Response:
    """Update, pause or resume a schedule. Fire times missed while it was paused are skipped."""
    changes = {name: getattr(body, name) for name in body.model_fields_set}
    for name in ("run", "session"):
        if name in changes:
            changes[name] = _dump_template(changes[name])
    return json_response(
        schedule_document(
            build_schedule_service(state).update(schedule_id, caller.workspace_id, changes, by=caller.actor)
        )
    )


@router.delete("/schedules/{schedule_id}", **needs_scope(Scope.RUN))
def delete_schedule(schedule_id: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Delete a schedule but keep its runs."""
    return json_response(
        schedule_document(
            state.context.store.schedules.delete_schedule(schedule_id, caller.workspace_id, by=caller.actor)
        )
    )


@router.post("/schedules/{schedule_id}/trigger", status_code=202, **needs_scope(Scope.RUN))
def trigger_schedule(schedule_id: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Submit a schedule's run now, in addition to its regular fire times."""
    return json_response(
        firing_document(build_schedule_service(state).trigger(schedule_id, caller.workspace_id, by=caller.actor)), 202
    )


@router.get("/schedules/{schedule_id}/firings", **needs_scope(Scope.READ))
def list_firings(schedule_id: PathId, state: ApiStateDep, caller: Caller, limit: Limit = 100) -> Response:
    """List a schedule's firings and their outcomes, newest first."""
    store = state.context.store
    found = store.firings.firings(store.schedules.get_schedule(schedule_id, caller.workspace_id).id, limit=limit)
    return page_response(map(firing_document, found))


def build_schedule_service(state: ApiState) -> ScheduleService:
    """Build the schedule service from the API's dependencies."""
    context = state.context
    return ScheduleService(
        store=context.store,
        broker=context.broker,
        clock=context.clock,
        ids=context.ids,
        times=context.times,
        epoch=state.epoch,
        rules=context.rules,
        limits=context.limits,
        agents=lambda: frozenset(inspect.count_workers_by_agent(context.profiles(), context.broker)),
    )


def _dump_template(body: Body | None) -> dict[str, Any] | None:
    return (
        None
        if body is None
        else body.model_dump(mode="json", by_alias=True, exclude_unset=True) | _dump_run_class(body)
    )


def _dump_run_class(body: Body) -> dict[str, Any]:
    """Return the run class even if it was not set, because schedules and submits have different defaults."""
    return {"class": str(body.run_class)} if isinstance(body, ScheduledRun) else {}


def schedule_document(schedule: Schedule) -> Document:
    """Serialize a schedule, with times in UTC."""
    return {
        "id": schedule.id,
        "workspace_id": schedule.workspace_id,
        "name": schedule.name,
        "cron": schedule.cron,
        "timezone": schedule.timezone,
        "overlap": schedule.overlap,
        "session_id": schedule.session_id,
        "session": schedule.template.get("session"),
        "run": schedule.template["run"],
        "paused": schedule.paused,
        "next_at": None if schedule.paused else format_timestamp(schedule.next_at),
        "last_at": format_timestamp(schedule.last_at),
        "created_by": schedule.created_by,
        "created_at": format_timestamp(schedule.created_at),
        "updated_at": format_timestamp(schedule.updated_at),
    }


def firing_document(firing: Firing) -> Document:
    """Serialize the outcome of one firing."""
    return {
        "fire_at": format_timestamp(firing.fire_at),
        "outcome": firing.outcome,
        "run_id": firing.run_id,
        "detail": firing.detail,
        "at": format_timestamp(firing.at),
    }
