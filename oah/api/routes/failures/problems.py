"""Routes for the list of problems, and for releasing the runs that a circuit breaker or a suspicion holds."""

from typing import Annotated

from fastapi import APIRouter, Path, Query
from starlette.responses import Response

from oah.api.auth import Caller, needs_scope
from oah.api.openapi.responses import returns, returns_page
from oah.api.schemas.responses import json_response, page_response
from oah.api.state import ApiStateDep
from oah.core import documents
from oah.core.model.access.workspace import Scope
from oah.services.monitoring import problems

router = APIRouter(prefix="/v1", tags=["fleet"])

BreakerId = Annotated[str, Path(max_length=64, description="ID of the circuit breaker.")]
Pool = Annotated[str | None, Query(min_length=1, max_length=200, description="Only the suspects of this pool.")]


@router.get("/problems", **returns_page(documents.CurrentProblem), **needs_scope(Scope.READ))
def list_problems(state: ApiStateDep, caller: Caller) -> Response:
    """List the current problems, the most urgent first. A workspace's key sees only those of its workspace."""
    context = state.context
    found = problems.list_problems(
        context.store, context.broker, caller.workspace_id, lease=context.lease, features=context.features
    )
    return page_response(map(problems.serialize_problem, found))


@router.delete("/breakers/{breaker_id}", **returns(documents.ClosedBreaker), **needs_scope(Scope.OPERATE))
def close_breaker(breaker_id: BreakerId, state: ApiStateDep, caller: Caller) -> Response:
    """Close a circuit breaker. The leader then releases its runs."""
    state.context.store.breakers.close_breaker(breaker_id, caller.workspace_id, by=caller.actor)
    return json_response({"id": breaker_id})


@router.post("/suspects/release", **returns(documents.ReleasedSuspects), **needs_scope(Scope.OPERATE))
def release_suspects(state: ApiStateDep, caller: Caller, pool: Pool = None) -> Response:
    """Let the suspects share workers again. A workspace's key releases only those of its workspace."""
    count = state.context.store.suspects.release_suspects(caller.workspace_id, pool, by=caller.actor)
    return json_response({"runs": count})
