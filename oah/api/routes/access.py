"""Routes for workspaces and API keys."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query
from starlette.responses import Response

from oah.api.auth import Caller, needs_scope
from oah.api.openapi.responses import returns, returns_page
from oah.api.schemas.requests import Cursor, Filter, KeyBody, PathId, WorkspaceBody, WorkspaceChanges, key_id
from oah.api.schemas.responses import json_response, key_document, offset_page, page_response, workspace_document
from oah.api.state import ApiStateDep
from oah.core import documents
from oah.core.model.workspace import Scope
from oah.services.access import api_keys, workspaces
from oah.services.dispatch.caps import try_sync_limits

router = APIRouter(prefix="/v1", tags=["workspaces and keys"])


@router.post("/workspaces", **returns(documents.Workspace, 201), **needs_scope(Scope.ADMIN))
def create_workspace(body: WorkspaceBody, state: ApiStateDep, caller: Caller) -> Response:
    """Create a workspace."""
    created = workspaces.create(
        state.context.store.access,
        state.context.ids,
        body.name,
        weight=body.weight,
        max_active_runs=body.max_active_runs,
        max_queued_runs=body.max_queued_runs,
        runs_per_minute=body.runs_per_minute,
        runs_burst=body.runs_burst,
        recovery_strategy=body.recovery_strategy,
        recovery_max_attempts=body.recovery_max_attempts,
        by=caller.actor,
    )
    try_sync_limits(state.context.store.pauses, state.context.store.access, state.context.broker, state.epoch())
    return json_response(workspace_document(created), 201, {"location": f"/v1/workspaces/{created.id}"})


@router.get("/workspaces", **returns_page(documents.Workspace), **needs_scope(Scope.READ))
def list_workspaces(
    state: ApiStateDep, caller: Caller, cursor: Cursor = None, limit: Annotated[int | None, Query(ge=1, le=500)] = None
) -> Response:
    """List the workspaces that the caller can access. Without `limit`, all are returned."""
    visible = [one for one in state.context.store.access.list_workspaces() if caller.workspace_id in (None, one.id)]
    found, next_cursor = offset_page(lambda _: visible, cursor, limit or len(visible))
    return page_response(map(workspace_document, found), next_cursor)


@router.get("/workspaces/{workspace}", **returns(documents.Workspace), **needs_scope(Scope.READ))
def get_workspace(workspace: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Get a workspace by ID or name."""
    store = state.context.store
    return json_response(
        workspace_document(store.access.get_workspace(workspaces.resolve(store.access, workspace, caller.workspace_id)))
    )


@router.patch("/workspaces/{workspace}", **returns(documents.Workspace), **needs_scope(Scope.ADMIN))
def update_workspace(workspace: PathId, body: WorkspaceChanges, state: ApiStateDep, caller: Caller) -> Response:
    """Update a workspace's weight, limits, recovery policy, auto-answer rules or worktree."""
    store = state.context.store
    found = workspaces.resolve(store.access, workspace, caller.workspace_id)
    changes = body.model_dump(exclude_unset=True)
    state.context.answer_rules(changes.get("answers") or ())
    changed = workspaces.update(store.access, found, changes, by=caller.actor)
    try_sync_limits(store.pauses, store.access, state.context.broker, state.epoch())
    return json_response(workspace_document(changed))


@router.post("/keys", **returns(documents.NewApiKey, 201), **needs_scope(Scope.ADMIN))
def create_key(body: KeyBody, state: ApiStateDep, caller: Caller) -> Response:
    """Create an API key. Its secret is returned only in this response."""
    store = state.context.store
    scopes = frozenset(body.scopes)
    requested = body.workspace
    workspace_id = (
        None
        if requested is None and Scope.ADMIN in scopes
        else workspaces.resolve(store.access, requested, caller.workspace_id)
    )
    created = api_keys.create(
        store.access,
        state.context.ids,
        name=body.name,
        workspace_id=workspace_id,
        scopes=scopes,
        expires_at=body.expires_at,
        by=caller.actor,
    )
    return json_response({**key_document(created.key), "secret": created.secret}, 201, {"cache-control": "no-store"})


@router.get("/keys", **returns_page(documents.ApiKey), **needs_scope(Scope.ADMIN))
def list_keys(state: ApiStateDep, caller: Caller, workspace: Filter = None) -> Response:
    """List API keys, including revoked ones, without their secrets."""
    store = state.context.store
    workspace_id = (
        caller.workspace_id if workspace is None else workspaces.resolve(store.access, workspace, caller.workspace_id)
    )
    return page_response(map(key_document, store.access.list_keys(workspace_id)))


@router.delete("/keys/{key}", **returns(documents.ApiKey), **needs_scope(Scope.ADMIN))
def revoke_key(key: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Revoke an API key. It stops working immediately in this process and within two seconds in others."""
    revoked = api_keys.revoke(state.context.store.access, key_id(key), by=caller.actor)
    state.keyring.evict(revoked.id)
    return json_response(key_document(revoked))
