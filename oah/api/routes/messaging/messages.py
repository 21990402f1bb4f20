"""Route for tracing a message by ID."""

from fastapi import APIRouter
from starlette.responses import Response

from oah.api.auth import Caller, needs_scope
from oah.api.openapi.responses import returns
from oah.api.schemas.message_responses import trace_document
from oah.api.schemas.requests import PathId
from oah.api.schemas.responses import json_response
from oah.api.state import ApiStateDep
from oah.core import documents
from oah.core.model.access.workspace import Scope
from oah.core.model.ids import MessageId

router = APIRouter(prefix="/v1/messages", tags=["messages"])


@router.get("/{message_id}/trace", **returns(documents.MessageTrace), **needs_scope(Scope.READ))
def trace_message(message_id: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Get a message's delivery history and its state in each queue group.

    A deleted mailbox message has no trace. Messages for agents can be traced until retention removes them.
    """
    found = state.context.store.message_traces.trace_message(MessageId(message_id), caller.workspace_id)
    return json_response(trace_document(found))
