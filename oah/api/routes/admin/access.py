"""Routes for workspaces, their API keys and their reserved pools."""

from typing import Annotated

from fastapi import APIRouter, Query
from pydantic import Field
from starlette.responses import Response

from oah.api.auth import Caller, needs_scope, require_scope
from oah.api.openapi.responses import returns, returns_page
from oah.api.schemas.requests import (
    Cursor,
    Filter,
    KeyBody,
    PathId,
    ReservationBody,
    WorkspaceBody,
    key_id,
    validate_id,
)
from oah.api.schemas.responses import json_response, key_document, offset_page, page_response, workspace_document
from oah.api.state import ApiState, ApiStateDep
from oah.core import documents
from oah.core.model.access.workspace import Scope
from oah.core.model.ids import WorkspaceId
from oah.core.policy.access import admission
from oah.core.policy.access.sign_in import MAX_NAME_LENGTH, parse_person
from oah.core.policy.sessions.defaults import AGENT_FIELDS
from oah.core.specs.base import Body
from oah.core.specs.session import SessionDefaults
from oah.core.specs.workspace import WorkspaceChanges
from oah.errors import Forbidden, InvalidRequest, NotFound
from oah.services.access import api_keys, workspaces
from oah.services.dispatch.caps import try_sync_limits
from oah.services.runs import sessions

router = APIRouter(prefix="/v1", tags=["workspaces and keys"])


class RevokePersonBody(Body):
    """The person whose access ends."""

    person: str = Field(min_length=1, max_length=MAX_NAME_LENGTH, description="The `person` of their keys.")
    keep_keys: bool = Field(default=False, description="Revoke only the sign-ins, not the keys that they created.")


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


@router.patch("/workspaces/{workspace}", **returns(documents.Workspace), **needs_scope(Scope.MANAGE))
def update_workspace(workspace: PathId, body: WorkspaceChanges, state: ApiStateDep, caller: Caller) -> Response:
    """Update a workspace's session defaults, rules or quotas. Its weight and quotas require the `admin` scope."""
    store = state.context.store
    found = workspaces.resolve(store.access, workspace, caller.workspace_id)
    changes = body.model_dump(exclude_unset=True)
    if not caller.admin and (quotas := sorted(changes.keys() - workspaces.SELF_MANAGED)):
        raise Forbidden(f"changing {', '.join(quotas)} requires the scope 'admin'", hint="ask the fleet's operator")
    if body.defaults is not None:
        _validate_defaults(state, body.defaults, found)
        changes["defaults"] = body.defaults.dump_given()
    state.context.answer_rules(changes.get("answers") or ())
    changed = workspaces.update(store.access, found, changes, by=caller.actor)
    try_sync_limits(store.pauses, store.access, state.context.broker, state.epoch())
    return json_response(workspace_document(changed))


def _validate_defaults(state: ApiState, defaults: SessionDefaults, workspace_id: WorkspaceId) -> None:
    """Prepare a session from the defaults, so that a mistake is reported now and not to every developer later."""
    if defaults.agent is None and (settings := sorted(AGENT_FIELDS & defaults.options.keys())):
        raise InvalidRequest(f"a default for {', '.join(settings)} needs a default agent, to which it then applies")
    context, agents = state.context, state.known_agents if defaults.agent else None
    spec = defaults.model_copy(update={"agent": defaults.agent or "any"})
    sessions.prepare(
        context.store,
        context.clock,
        context.ids,
        spec,
        workspace_id=workspace_id,
        agents=agents,
        rules=context.rules,
        use_defaults=False,
    )


@router.put("/pools/{pool}/reservation", **returns(documents.PoolReservation), **needs_scope(Scope.ADMIN))
def reserve_pool(pool: PathId, body: ReservationBody, state: ApiStateDep, caller: Caller) -> Response:
    """Let only these workspaces create sessions in a pool. An empty list opens the pool to all."""
    access = state.context.store.access
    workspace_ids = {access.get_workspace(validate_id(name)).id for name in body.workspaces}
    access.reserve_pool(admission.validate_name(pool, field_name="pool"), workspace_ids, by=caller.actor)
    return get_pool_reservation(pool, state)


@router.get("/pools/{pool}/reservation", **returns(documents.PoolReservation), **needs_scope(Scope.ADMIN))
def get_pool_reservation(pool: PathId, state: ApiStateDep) -> Response:
    """Get the workspaces that a pool is reserved for."""
    access = state.context.store.access
    workspace_ids = access.get_pool_workspaces(pool)
    names = sorted(access.get_workspace(workspace_id).name for workspace_id in workspace_ids)
    others = access.count_sessions_outside(pool, workspace_ids) if workspace_ids else 0
    return json_response(documents.PoolReservation(pool=pool, workspaces=names, other_sessions=others))


@router.post("/keys", **returns(documents.NewApiKey, 201), **needs_scope(Scope.MANAGE))
def create_key(body: KeyBody, state: ApiStateDep, caller: Caller) -> Response:
    """Create an API key. Its secret is returned only in this response."""
    store = state.context.store
    scopes = frozenset(body.scopes)
    if Scope.ADMIN in scopes:
        require_scope(caller, Scope.ADMIN)
    requested = body.workspace
    workspace_id = (
        None
        if requested is None and Scope.ADMIN in scopes
        else workspaces.resolve(store.access, requested, caller.workspace_id)
    )
    if caller.key is not None and caller.key.person is not None:
        # Another replica may just have ended this person's access, which a new key would outlive.
        state.keyring.evict(caller.key.id)
        state.keyring.check(caller.digest)
    created = api_keys.create(
        store.access,
        state.context.ids,
        name=body.name,
        workspace_id=workspace_id,
        scopes=scopes,
        expires_at=body.expires_at,
        person=caller.key.person if caller.key else None,
        by=caller.actor,
    )
    return json_response({**key_document(created.key), "secret": created.secret}, 201, {"cache-control": "no-store"})


@router.get("/keys", **returns_page(documents.ApiKey), **needs_scope(Scope.MANAGE))
def list_keys(state: ApiStateDep, caller: Caller, workspace: Filter = None) -> Response:
    """List API keys, including revoked ones, without their secrets."""
    store = state.context.store
    workspace_id = (
        caller.workspace_id if workspace is None else workspaces.resolve(store.access, workspace, caller.workspace_id)
    )
    return page_response(map(key_document, store.access.list_keys(workspace_id)))


@router.delete("/keys/{key}", **returns(documents.ApiKey), **needs_scope(Scope.MANAGE))
def revoke_key(key: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Revoke an API key. It stops working immediately in this process and within two seconds in others."""
    if not caller.admin and all(own.id != key for own in state.context.store.access.list_keys(caller.workspace_id)):
        raise NotFound(f"key {key} not found")
    revoked = api_keys.revoke(state.context.store.access, key_id(key), by=caller.actor)
    state.keyring.evict(revoked.id)
    return json_response(key_document(revoked))


@router.post("/keys:revoke", **returns_page(documents.ApiKey), **needs_scope(Scope.MANAGE))
def revoke_person(body: RevokePersonBody, state: ApiStateDep, caller: Caller) -> Response:
    """Revoke a person's sign-ins and the keys that they created, in the workspaces that the caller manages."""
    revoked = state.context.store.access.revoke_person(
        parse_person(body.person), caller.workspace_id, keep_keys=body.keep_keys, by=caller.actor
    )
    for key in revoked:
        state.keyring.evict(key.id)
    return page_response(map(key_document, revoked))
