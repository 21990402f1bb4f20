"""Route for unfinished run counts and recent throughput."""

from dataclasses import asdict
from datetime import timedelta
from typing import Annotated

from fastapi import APIRouter, Query
from starlette.responses import Response

from oah.api.auth import Caller, needs_scope
from oah.api.openapi.responses import returns
from oah.api.schemas.responses import json_response
from oah.api.state import ApiStateDep
from oah.core import documents
from oah.core.model.access.workspace import Scope

BUCKETS = 30

router = APIRouter(prefix="/v1", tags=["runs"])


@router.get("/activity", **returns(documents.Activity), **needs_scope(Scope.READ))
def get_activity(
    state: ApiStateDep,
    caller: Caller,
    minutes: Annotated[int, Query(ge=1, le=24 * 60, description="Length of the period.")] = 60,
) -> Response:
    """Get unfinished run counts, throughput and wait times in the workspaces that the caller can access."""
    interval = timedelta(minutes=minutes) / BUCKETS
    return json_response(asdict(state.context.store.activity.get_activity(caller.workspace_id, interval, BUCKETS)))
