"""The route that says which agents a workspace can start, and with which key."""

from collections import Counter
from dataclasses import asdict

from fastapi import APIRouter
from starlette.responses import Response

from oah.api.auth import Caller, needs_scope
from oah.api.openapi.responses import returns_page
from oah.api.schemas.requests import Filter, PathId
from oah.api.schemas.responses import page_response
from oah.api.state import ApiStateDep
from oah.core import documents
from oah.core.model.access.workspace import Scope
from oah.core.policy.sessions.agent_offers import AgentNeeds, list_offers
from oah.services.access import workspaces
from oah.services.monitoring.snapshots import live_workers
from oah.services.runs.sessions import DEFAULT_POOL

router = APIRouter(prefix="/v1", tags=["sessions"])


@router.get("/workspaces/{workspace}/agents", **returns_page(documents.AgentOffer), **needs_scope(Scope.READ))
def list_agent_offers(workspace: PathId, state: ApiStateDep, caller: Caller, pool: Filter = None) -> Response:
    """List the agents for a new session, best first, with their workers in the pool and their stored keys."""
    context = state.context
    workspace_id = workspaces.resolve(context.store.access, workspace, caller.workspace_id)
    defaults = context.store.access.get_workspace(workspace_id).defaults
    pool = pool or defaults.get("pool") or DEFAULT_POOL
    workers = Counter(
        name for each in live_workers(context.broker) if pool in each.served_pools for name in each.profiles
    )
    agents = {name: context.agent_needs.get(name, AgentNeeds()) for name in (*context.profiles(), *workers)}
    stored = {each.name for each in context.store.secrets.list_secrets(workspace_id)}
    return page_response(
        {**asdict(each), "workers": workers[each.name]} for each in list_offers(agents, defaults, stored)
    )
