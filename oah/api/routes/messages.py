"""/v1/messages: one message, wherever it was sent"""

from __future__ import annotations

from fastapi import APIRouter
from starlette.responses import Response

from oah.api.auth import Caller, needs_scope
from oah.api.mail_render import trace_document
from oah.api.render import json_response
from oah.api.schemas import PathId
from oah.api.state import ApiStateDep
from oah.core.model.ids import MessageId
from oah.core.model.workspace import Scope

router = APIRouter(prefix="/v1/messages", tags=["messages"])


@router.get("/{message_id}/trace", **needs_scope(Scope.READ))
def trace_message(message_id: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Where a message has been: every hop with its time, and what the queue groups did with it. What was deleted from
    a mailbox leaves no trace; messages for agents do, until retention takes them."""
    found = state.context.store.message_traces.trace_message(MessageId(message_id), caller.workspace_id)
    return json_response(trace_document(found))
