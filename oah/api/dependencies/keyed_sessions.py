"""Build the service that finds or creates the session for a request's session key."""

from functools import partial

from starlette.responses import Response

from oah.api.auth import Principal
from oah.api.middleware.warnings import HEADER
from oah.api.schemas.requests import SessionBody
from oah.api.state import ApiState
from oah.core.model.sessions.session import Session
from oah.core.policy.sessions.keys import explain_unapplied_fields
from oah.errors import Forbidden
from oah.services.access import workspaces
from oah.services.runs import keyed_sessions, sessions
from oah.services.runs.keyed_sessions import KeyedSessions


def build_keyed_sessions(state: ApiState, caller: Principal, body: SessionBody, key: str) -> KeyedSessions:
    """Build the service for a session key in the caller's workspace.

    Raises `Forbidden` if the caller has authenticated with a run key.
    """
    if caller.fence is not None:
        raise Forbidden("a run key cannot use a session key", hint="find a child's session with an idempotency key")
    context = state.context
    workspace_id = workspaces.resolve(context.store.access, body.workspace, caller.workspace_id)
    prepare = partial(
        sessions.prepare,
        context.store,
        context.clock,
        context.ids,
        workspace_id=workspace_id,
        agents=state.known_agents,
        rules=context.rules,
        by=caller.actor,
    )
    return keyed_sessions.build_keyed_sessions(
        context.store,
        context.broker,
        prepare,
        body,
        workspace_id=workspace_id,
        key=key,
        rules=context.rules,
        by=caller.actor,
    )


def warn_of_unapplied_fields(state: ApiState, response: Response, body: SessionBody, session: Session) -> None:
    """Add a warning if the key's session has other settings than the request."""
    if text := explain_unapplied_fields(body, session):
        state.context.telemetry.count("oah_unapplied_settings_total")
        response.raw_headers.append((HEADER, text.encode()))
