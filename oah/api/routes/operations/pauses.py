"""Routes for pauses and concurrency caps."""

from fastapi import APIRouter
from pydantic import Field
from starlette.responses import Response

from oah.api.auth import Caller, Principal, needs_scope
from oah.api.middleware.warnings import warn_if_unknown
from oah.api.openapi.responses import returns, returns_page
from oah.api.schemas.responses import format_timestamp, json_response, page_response
from oah.api.state import ApiState, ApiStateDep
from oah.core import documents
from oah.core.model.access.workspace import Scope
from oah.core.model.dispatch.group import Cap, Group, GroupKind, Pause
from oah.core.specs.base import Body
from oah.services.fleet.pauses import PauseService, resolve_group

router = APIRouter(prefix="/v1", tags=["pauses and caps"])


class GroupBody(Body):
    """A group of sessions. `name` identifies a pool, a profile or a workspace (by default the caller's)."""

    kind: GroupKind = Field(description="Kind of group.")
    name: str | None = Field(default=None, description="Name of the workspace, pool or profile.")


class PauseBody(GroupBody):
    """A group to pause, with an optional reason."""

    reason: str | None = Field(default=None, description="Reason to record.")


class CapBody(GroupBody):
    """A concurrency cap. Set `max_active_runs` to null to remove it."""

    max_active_runs: int | None = Field(ge=1, description="Limit on concurrent runs.")


def _group_document(group: Group) -> documents.Group:
    return {"kind": group.kind.value, "name": group.name or None}


def _pause_document(pause: Pause) -> documents.Pause:
    return {**_group_document(pause.group), "reason": pause.reason, "by": pause.by, "at": format_timestamp(pause.at)}


def _cap_document(cap: Cap) -> documents.Cap:
    group_fields = _group_document(cap.group)
    return {**group_fields, "max_active_runs": cap.max_active_runs, "by": cap.by, "at": format_timestamp(cap.at)}


def _group_response(state: ApiState, group: Group, document: object, status: int = 200) -> Response:
    """Build the response. An unknown profile is only a warning, because its workers may not have started yet."""
    response = json_response(document, status)
    if group.kind is GroupKind.PROFILE:
        warn_if_unknown(response, "profile", group.name, state.known_agents(group.name))
    return response


def _build_pause_service(state: ApiState, caller: Principal) -> PauseService:
    return PauseService(
        state.context.store.pauses, state.context.store.access, state.context.broker, state.epoch(), caller.actor
    )


@router.get("/pauses", **returns_page(documents.Pause), **needs_scope(Scope.OPERATE))
def list_pauses(state: ApiStateDep, caller: Caller) -> Response:
    """List the pauses visible to the caller. A paused session appears as a hold on that session instead."""
    found = state.context.store.pauses.list_pauses()
    own_group = Group(GroupKind.WORKSPACE, caller.workspace_id or "")
    return page_response(
        _pause_document(each) for each in found if caller.workspace_id is None or each.group == own_group
    )


@router.post("/pauses", **returns(documents.Pause, 201), **needs_scope(Scope.OPERATE))
def pause_group(body: PauseBody, state: ApiStateDep, caller: Caller) -> Response:
    """Stop starting runs in a group. Active runs continue.

    Pausing a pool, a profile or everything requires a key with access to all workspaces.
    """
    group = resolve_group(state.context.store.access, body.kind, body.name, bound_to=caller.workspace_id)
    return _group_response(
        state, group, _pause_document(_build_pause_service(state, caller).pause(group, body.reason)), 201
    )


@router.post("/pauses/resume", **returns(documents.Resumption), **needs_scope(Scope.OPERATE))
def resume_group(body: GroupBody, state: ApiStateDep, caller: Caller) -> Response:
    """Resume a paused group."""
    group = resolve_group(state.context.store.access, body.kind, body.name, bound_to=caller.workspace_id)
    return _group_response(
        state, group, {**_group_document(group), "was_paused": _build_pause_service(state, caller).resume(group)}
    )


@router.get("/caps", **returns_page(documents.Cap), **needs_scope(Scope.OPERATE))
def list_caps(state: ApiStateDep, caller: Caller) -> Response:
    """List profile and global caps.

    The list is empty for a key bound to one workspace. A workspace's cap is a field of the workspace.
    """
    found = state.context.store.pauses.list_caps() if caller.workspace_id is None else []
    return page_response(map(_cap_document, found))


@router.put("/caps", **returns(documents.Cap), **needs_scope(Scope.ADMIN))
def set_cap(body: CapBody, state: ApiStateDep, caller: Caller) -> Response:
    """Set how many runs may hold a slot at once, for a profile or globally."""
    group = resolve_group(state.context.store.access, body.kind, body.name, bound_to=None)
    updated = _build_pause_service(state, caller).cap(group, body.max_active_runs)
    return _group_response(
        state, group, {**_group_document(group), "max_active_runs": None} if updated is None else _cap_document(updated)
    )
