"""Routes for pauses and concurrency caps."""

from __future__ import annotations

from typing import Any

from fastapi import APIRouter
from pydantic import Field
from starlette.responses import Response

from oah.api.auth import Caller, Principal, needs_scope
from oah.api.schemas.requests import Body
from oah.api.schemas.responses import format_timestamp, json_response, page_response
from oah.api.state import ApiState, ApiStateDep
from oah.core.model.group import Cap, Group, GroupKind, Pause
from oah.core.model.workspace import Scope
from oah.services.fleet.pauses import PauseService, resolve_group

router = APIRouter(prefix="/v1", tags=["governance"])


class GroupBody(Body):
    """A group of sessions. `name` identifies a pool, a profile or a workspace (by default the caller's)."""

    kind: GroupKind
    name: str | None = None


class PauseBody(GroupBody):
    """A group to pause, with an optional reason."""

    reason: str | None = None


class CapBody(GroupBody):
    """A concurrency cap. Set `max_active_runs` to null to remove it."""

    max_active_runs: int | None = Field(ge=1)


def _group_document(group: Group) -> dict[str, Any]:
    return {"kind": group.kind, "name": group.name or None}


def _pause_document(pause: Pause) -> dict[str, Any]:
    return {**_group_document(pause.group), "reason": pause.reason, "by": pause.by, "at": format_timestamp(pause.at)}


def _cap_document(cap: Cap) -> dict[str, Any]:
    group_fields = _group_document(cap.group)
    return {**group_fields, "max_active_runs": cap.max_active_runs, "by": cap.by, "at": format_timestamp(cap.at)}


def _build_pause_service(state: ApiState, caller: Principal) -> PauseService:
    return PauseService(
        state.context.store.pauses, state.context.store.access, state.context.broker, state.epoch(), caller.actor
    )


@router.get("/pauses", **needs_scope(Scope.OPERATE))
def pauses(state: ApiStateDep, caller: Caller) -> Response:
    """List the pauses visible to the caller. A paused session appears as a hold on that session instead."""
    found = state.context.store.pauses.list_pauses()
    own_group = Group(GroupKind.WORKSPACE, caller.workspace_id or "")
    return page_response(
        _pause_document(each) for each in found if caller.workspace_id is None or each.group == own_group
    )


@router.post("/pauses", status_code=201, **needs_scope(Scope.OPERATE))
def pause(body: PauseBody, state: ApiStateDep, caller: Caller) -> Response:
    """Stop starting runs in a group. Active runs continue.

    Pausing a pool, a profile or everything requires a key with access to all workspaces.
    """
    group = resolve_group(state.context.store.access, body.kind, body.name, bound_to=caller.workspace_id)
    return json_response(_pause_document(_build_pause_service(state, caller).pause(group, body.reason)), 201)


@router.post("/pauses/resume", **needs_scope(Scope.OPERATE))
def resume(body: GroupBody, state: ApiStateDep, caller: Caller) -> Response:
    """Resume a paused group."""
    group = resolve_group(state.context.store.access, body.kind, body.name, bound_to=caller.workspace_id)
    return json_response({**_group_document(group), "was_paused": _build_pause_service(state, caller).resume(group)})


@router.get("/caps", **needs_scope(Scope.OPERATE))
def caps(state: ApiStateDep, caller: Caller) -> Response:
    """List profile and global caps.

    The list is empty for a key bound to one workspace. A workspace's cap is a field of the workspace.
    """
    found = state.context.store.pauses.list_caps() if caller.workspace_id is None else []
    return page_response(map(_cap_document, found))


@router.put("/caps", **needs_scope(Scope.ADMIN))
def cap(body: CapBody, state: ApiStateDep, caller: Caller) -> Response:
    """Set how many runs may hold a slot at once, for a profile or globally."""
    group = resolve_group(state.context.store.access, body.kind, body.name, bound_to=None)
    updated = _build_pause_service(state, caller).cap(group, body.max_active_runs)
    return json_response(
        {**_group_document(group), "max_active_runs": None} if updated is None else _cap_document(updated)
    )
