"""Routes for identifying the caller and for signing browsers in and out."""

from fastapi import APIRouter
from starlette.responses import Response

from oah.api.auth import Caller, needs_scope
from oah.api.openapi.responses import returns
from oah.api.schemas.responses import json_response
from oah.api.state import ApiStateDep
from oah.core import documents
from oah.core.model.access.workspace import Scope, SignInKind
from oah.errors import Forbidden
from oah.services.access import logins

router = APIRouter(prefix="/v1", tags=["workspaces and keys"])


@router.get("/identity", **returns(documents.Identity), **needs_scope(Scope.READ))
async def get_identity(caller: Caller) -> Response:
    """Get the caller's key name, workspace and scopes."""
    return json_response(
        {
            "name": caller.key.name if caller.key else None,
            "actor": caller.actor,
            "expires_at": caller.key.expires_at if caller.key else None,
            "workspace_id": caller.workspace_id,
            "scopes": [scope for scope in Scope if caller.has_scope(scope)],
        }
    )


@router.post("/logins", **returns(documents.LoginCode, 201), **needs_scope(Scope.READ))
def create_login_code(state: ApiStateDep, caller: Caller) -> Response:
    """Create a one-time code that signs a browser in to the console with the caller's permissions."""
    if logins.is_token(caller.digest):  # It could otherwise renew itself forever.
        raise Forbidden("a browser token cannot create sign-in links", hint="use an API key")
    code = logins.create_code(state.context.store.logins, state.context.ids, caller.key) if caller.key else None
    document = {"code": code, "expires_in_seconds": logins.CODE_LIFETIME.total_seconds()}
    return json_response(document, 201, {"cache-control": "no-store"})


@router.delete("/logins/current", **returns(documents.Logout), **needs_scope(Scope.READ))
def sign_out(state: ApiStateDep, caller: Caller) -> Response:
    """Revoke the browser token that authenticates this request."""
    if caller.key is None or not logins.is_token(caller.digest):
        return json_response({"signed_out": False})
    state.context.store.logins.delete_login(caller.digest)
    if caller.key.sign_in is SignInKind.CONSOLE:
        state.context.store.access.revoke_key(caller.key.id, by=caller.actor)
    state.keyring.evict(caller.key.id)
    return json_response({"signed_out": True})
