"""Routes for schedules, and the address at which a schedule receives webhooks."""

from dataclasses import asdict
from typing import Any

from fastapi import APIRouter, Request
from pydantic import Field
from starlette.concurrency import run_in_threadpool
from starlette.responses import Response

from oah.api.auth import Caller, Principal, needs_scope, require_scope
from oah.api.openapi.responses import returns, returns_page
from oah.api.schemas.options import hide_template_values
from oah.api.schemas.requests import Cursor, Filter, IdempotencyKey, Limit, PathId
from oah.api.schemas.responses import format_timestamp, json_response, offset_page, page_response
from oah.api.state import ApiState, ApiStateDep
from oah.core import documents
from oah.core.model.access.secret_use import SecretUser
from oah.core.model.access.workspace import Scope
from oah.core.model.ids import SessionId, WorkspaceId
from oah.core.model.runs.overlap import Overlap
from oah.core.policy.runs.cron_steps import refuse_long_steps
from oah.core.specs.base import Body
from oah.core.specs.run import ScheduledRun
from oah.core.specs.schedule import CHANGE, CRON, ScheduleSpec, WebhookTrigger
from oah.core.specs.session import ScheduledSession
from oah.features.changes.routes import build_submitter
from oah.features.schedules.model import Firing, Schedule, Trigger
from oah.features.schedules.services.change_firings import build_firings
from oah.features.schedules.services.cron_times import CronSimTimes
from oah.features.schedules.services.definitions import ScheduleRequest, ScheduleService
from oah.features.schedules.services.deliveries import DeliveryReceiver
from oah.features.schedules.sql.definitions import ScheduleRepository
from oah.features.schedules.sql.firings import FiringRepository
from oah.services.access import workspaces

WEBHOOK_PATH = "/schedule-webhooks/{schedule_id}"

router = APIRouter(prefix="/v1", tags=["schedules"])
webhook_router = APIRouter(include_in_schema=False)
"""The router for deliveries. It is outside `/v1`, because a sender has no API key."""


class ScheduleBody(ScheduleSpec):
    """A schedule to create. Set either `session_id` to reuse one session, or `session` for a new or a keyed one."""

    name: str = Field(description="Unique name.")
    workspace: str | None = Field(default=None, description="Workspace name or ID. Defaults to the key's workspace.")


class ScheduleChanges(Body):
    """Changes to a schedule. Omitted fields are unchanged."""

    name: str = Field(default="", description="Unique name.")
    cron: str = Field(default="", max_length=200, description=CRON)
    timezone: str = Field(default="UTC", max_length=100, description="IANA time zone.")
    overlap: Overlap = Field(default=Overlap.SKIP, description="Action if the previous run is unfinished.")
    session_id: str | None = Field(default=None, description="Existing session to submit to.")
    session: ScheduledSession | None = Field(
        default=None, description="Template for a new session per run, or a key with its settings."
    )
    change: str | None = Field(default=None, description=CHANGE)
    run: ScheduledRun | None = Field(default=None, description="Template for each run.")
    webhook: WebhookTrigger | None = Field(default=None, description="Replaces the webhook of a `@webhook` schedule.")
    input: str = Field(default="", description="The prompt alone. The rest of the run's template stays.")
    paused: bool = Field(default=False, description="Whether the schedule is paused.")


class SchedulePreviewBody(Body):
    """A cron expression to preview."""

    cron: str = Field(max_length=200, description="Five cron fields, or six with seconds first.")
    timezone: str = Field(default="UTC", max_length=100, description="IANA time zone.")
    count: int = Field(default=5, ge=1, le=100, description="Number of fire times.")


@router.post("/schedules", **returns(documents.Schedule, 201), **needs_scope(Scope.RUN))
def create_schedule(body: ScheduleBody, state: ApiStateDep, caller: Caller) -> Response:
    """Create a schedule. It first fires at the next matching time, or at the first delivery to its `webhook_path`.

    Naming a webhook's secret requires the scope `manage`.
    """
    workspace_id = workspaces.resolve(state.context.store.access, body.workspace, caller.workspace_id)
    webhook = _build_trigger(state, caller, workspace_id, body.webhook, earlier=None) if body.webhook else None
    request = ScheduleRequest(
        workspace_id=workspace_id,
        name=body.name,
        cron=body.cron,
        timezone=body.timezone,
        overlap=body.effective_overlap,
        session_id=None if body.session_id is None else SessionId(body.session_id),
        session=_dump_template(body.session),
        run=_dump_template(body.run) or {},
        change=body.change,
        webhook=webhook,
        paused=body.paused,
    )
    created = build_schedule_service(state).create(request, by=caller.actor)
    return json_response(schedule_document(caller, created), 201, {"location": f"/v1/schedules/{created.id}"})


@router.post("/schedules:preview", **returns(documents.SchedulePreview), **needs_scope(Scope.READ))
def preview_schedule(body: SchedulePreviewBody, state: ApiStateDep, caller: Caller) -> Response:
    """Describe a cron expression and list its next fire times, without creating a schedule."""
    service = build_schedule_service(state)
    service.times.validate(body.cron, body.timezone)
    refuse_long_steps(body.cron)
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


@router.get("/schedules", **returns_page(documents.Schedule), **needs_scope(Scope.READ))
def list_schedules(
    state: ApiStateDep, caller: Caller, workspace: Filter = None, cursor: Cursor = None, limit: Limit = 100
) -> Response:
    """List schedules, newest first."""
    where = _resolve_workspace(state, caller, workspace)
    found = state.context.store.open(ScheduleRepository).list_schedules(where, cursor=cursor, limit=limit)
    return page_response((schedule_document(caller, each) for each in found.items), found.next_cursor)


@router.get("/schedules/{schedule_id}", **returns(documents.Schedule), **needs_scope(Scope.READ))
def get_schedule(schedule_id: PathId, state: ApiStateDep, caller: Caller, workspace: Filter = None) -> Response:
    """Get a schedule by ID or name."""
    return json_response(schedule_document(caller, _find_schedule(state, caller, schedule_id, workspace)))


@router.patch("/schedules/{schedule_id}", **returns(documents.Schedule), **needs_scope(Scope.RUN))
def update_schedule(
    schedule_id: PathId, body: ScheduleChanges, state: ApiStateDep, caller: Caller, workspace: Filter = None
) -> Response:
    """Update, pause or resume a schedule. Fire times missed while it was paused are skipped."""
    changes = {name: getattr(body, name) for name in body.model_fields_set}
    for name in ("run", "session"):
        if name in changes:
            changes[name] = _dump_template(changes[name])
    before = _find_schedule(state, caller, schedule_id, workspace)
    if body.webhook is not None:
        changes["webhook"] = _build_trigger(state, caller, before.workspace_id, body.webhook, earlier=before.webhook)
    updated = build_schedule_service(state).update(before.id, before.workspace_id, changes, by=caller.actor)
    return json_response(schedule_document(caller, updated))


@router.delete("/schedules/{schedule_id}", **returns(documents.Schedule), **needs_scope(Scope.RUN))
def delete_schedule(schedule_id: PathId, state: ApiStateDep, caller: Caller, workspace: Filter = None) -> Response:
    """Delete a schedule but keep its runs."""
    schedules = state.context.store.open(ScheduleRepository)
    deleted = schedules.delete_schedule(schedule_id, _resolve_workspace(state, caller, workspace), by=caller.actor)
    return json_response(schedule_document(caller, deleted))


@router.post("/schedules/{schedule_id}/trigger", **returns(documents.Firing, 202), **needs_scope(Scope.RUN))
def trigger_schedule(
    schedule_id: PathId, state: ApiStateDep, caller: Caller, key: IdempotencyKey = None, workspace: Filter = None
) -> Response:
    """Submit a schedule's run now, in addition to its regular fire times.

    Repeating an `Idempotency-Key` returns the first firing, as long as the schedule's history has it.
    """
    where = _resolve_workspace(state, caller, workspace)
    firing = build_schedule_service(state).trigger(schedule_id, where, by=caller.actor, key=key)
    return json_response(firing_document(firing), 202)


@router.get("/schedules/{schedule_id}/firings", **returns_page(documents.Firing), **needs_scope(Scope.READ))
def list_firings(
    schedule_id: PathId,
    state: ApiStateDep,
    caller: Caller,
    workspace: Filter = None,
    cursor: Cursor = None,
    limit: Limit = 100,
) -> Response:
    """List a schedule's firings and their outcomes, newest first."""
    schedule = _find_schedule(state, caller, schedule_id, workspace)
    history = state.context.store.open(FiringRepository)
    firings, next_cursor = offset_page(lambda count: history.firings(schedule.id, limit=count), cursor, limit)
    return page_response(map(firing_document, firings), next_cursor)


@webhook_router.post(WEBHOOK_PATH)
async def receive_delivery(schedule_id: PathId, request: Request, state: ApiStateDep) -> Response:
    """Fire a schedule for a sender's webhook. The status is 200 once the outcome is in the schedule's history."""
    receive = DeliveryReceiver(build_schedule_service(state), state.context.secrets, state.context.telemetry)
    firing = await run_in_threadpool(receive, schedule_id, request.headers, await request.body())
    return json_response({"outcome": firing.outcome.value, "run_id": firing.run_id})


def _resolve_workspace(state: ApiState, caller: Principal, workspace: str | None) -> WorkspaceId | None:
    """Return the workspace that a request names, or else the key's. None stands for all workspaces."""
    if workspace is None:
        return caller.workspace_id
    return workspaces.resolve(state.context.store.access, workspace, caller.workspace_id)


def _find_schedule(state: ApiState, caller: Principal, named: str, workspace: str | None) -> Schedule:
    where = _resolve_workspace(state, caller, workspace)
    return state.context.store.open(ScheduleRepository).get_schedule(named, where)


def _build_trigger(
    state: ApiState, caller: Principal, workspace_id: WorkspaceId, body: WebhookTrigger, *, earlier: Trigger | None
) -> Trigger:
    if earlier is None or earlier.secret != body.secret:
        require_scope(caller, Scope.MANAGE)  # Naming a secret takes it away from all sessions.
        state.context.secrets.read_proof(workspace_id, body.secret, SecretUser.SCHEDULE)
    return Trigger(secret=body.secret, key_from=body.key_from, max_per_hour=body.max_per_hour)


def build_schedule_service(state: ApiState) -> ScheduleService:
    """Build the schedule service from the API's dependencies."""
    context = state.context
    return ScheduleService(
        store=context.store,
        broker=context.broker,
        clock=context.clock,
        ids=context.ids,
        times=CronSimTimes(),
        changes=build_firings(build_submitter(state)),
        epoch=state.epoch,
        rules=context.rules,
        limits=context.limits,
        agents=state.known_agents,
    )


def _dump_template(body: Body | None) -> dict[str, Any] | None:
    return None if body is None else body.dump_given() | _dump_run_class(body)


def _dump_run_class(body: Body) -> dict[str, Any]:
    """Return the run class even if it was not set, because schedules and submits have different defaults."""
    return {"class": str(body.run_class)} if isinstance(body, ScheduledRun) else {}


def schedule_document(caller: Principal, schedule: Schedule) -> documents.Schedule:
    """Serialize a schedule, with times in UTC. Only a caller that can change it gets the values of variables."""
    session = schedule.template.get("session")
    return {
        "id": schedule.id,
        "workspace_id": schedule.workspace_id,
        "name": schedule.name,
        "cron": schedule.cron,
        "timezone": schedule.timezone,
        "overlap": schedule.overlap.value,
        "session_id": schedule.session_id,
        "session": session if session is None or caller.has_scope(Scope.RUN) else hide_template_values(session),
        "change": schedule.template.get("change"),
        "run": schedule.template.get("run", {}),
        "webhook": asdict(schedule.webhook) if schedule.webhook else None,
        "webhook_path": WEBHOOK_PATH.format(schedule_id=schedule.id) if schedule.webhook else None,
        "paused": schedule.paused,
        "next_at": None if schedule.paused else format_timestamp(schedule.next_at),
        "last_at": format_timestamp(schedule.last_at),
        "created_by": schedule.created_by,
        "created_at": format_timestamp(schedule.created_at),
        "updated_at": format_timestamp(schedule.updated_at),
    }


def firing_document(firing: Firing) -> documents.Firing:
    """Serialize the outcome of one firing."""
    document: documents.Firing = {
        "fire_at": format_timestamp(firing.fire_at),
        "outcome": firing.outcome.value,
        "run_id": firing.run_id,
        "detail": firing.detail,
        "at": format_timestamp(firing.at or firing.fire_at),
    }
    if firing.run_status is not None:
        document["run_status"] = firing.run_status.value
    return document
