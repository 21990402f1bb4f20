"""Routes that inspect and operate the event bus."""

from dataclasses import asdict

from fastapi import APIRouter
from pydantic import Field
from starlette.responses import Response

from oah.api.auth import Caller, needs_scope
from oah.api.openapi.responses import returns, returns_page
from oah.api.schemas.requests import PathId
from oah.api.schemas.responses import format_timestamp, json_response, page_response
from oah.api.state import ApiStateDep
from oah.core import documents
from oah.core.model.access.workspace import Scope
from oah.core.specs.base import Body
from oah.errors import NotFound
lazy from oah.features.bus.sql.repository import BusRepository

router = APIRouter(prefix="/v1/bus", tags=["bus"])


class BusRedriveBody(Body):
    """The bus messages to send again."""

    request_id: str | None = Field(
        default=None, pattern=r"^[A-Za-z0-9_-]{1,64}$", description="Redrive only the messages of this request."
    )


@router.get("/status", **returns(documents.BusStatus), **needs_scope(Scope.READ))
def get_bus_status(state: ApiStateDep, caller: Caller) -> Response:
    """Count the bus messages of the relay and the built-in runtime by state.

    Counts of finished messages cover the latest 100,000 rows.
    """
    return json_response(asdict(state.context.store.open(BusRepository).status(caller.workspace_id)))


@router.get("/requests/{request_id}/trace", **returns_page(documents.BusTraceStep), **needs_scope(Scope.READ))
def trace_bus_request(request_id: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """List the hops of a bus request, oldest first. A recent W3C trace ID selects all of its requests."""
    steps = state.context.store.open(BusRepository).trace(request_id, caller.workspace_id)
    if not steps:
        hint = "it may still be in the application's outbox: see `oah bus trace ID --database URL`"
        raise NotFound(f"the relay has no bus request or trace {request_id}", hint=hint)
    return page_response({**asdict(step), "at": format_timestamp(step.at)} for step in steps)


@router.post("/redrive", **returns(documents.BusRedrive), **needs_scope(Scope.OPERATE))
def redrive_bus_messages(body: BusRedriveBody, state: ApiStateDep, caller: Caller) -> Response:
    """Send bus messages in the DLQ again."""
    count = state.context.store.open(BusRepository).redrive(body.request_id, caller.workspace_id, by=caller.actor)
    return json_response({"redriven": count})
