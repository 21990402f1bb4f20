"""/v1/mailboxes: make them, send to them, look into them"""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Path, Query, Request
from pydantic import AwareDatetime
from starlette.concurrency import run_in_threadpool
from starlette.responses import Response

from oah.api.auth import Caller, needs_mailbox_access, needs_scope, require_same_origin, require_scope
from oah.api.mail import Address, WorkspaceParam, build_sender, get_readable_mailbox, resolve_caller_workspace
from oah.api.mail_render import (
    OCTET_STREAM,
    mailbox_document,
    message_document,
    message_metadata_document,
    payload_response,
    sent_document,
)
from oah.api.posting import is_json_request, openapi_request_body, parse_message_request, to_timedelta
from oah.api.render import json_response, page_response
from oah.api.schemas import Body, Cursor, Limit, Number
from oah.api.state import ApiState, ApiStateDep
from oah.core.model.workspace import Scope
from oah.errors import NotFound, RequestError
from oah.ports.mailboxes import OutgoingMessage, SendReceipt
from oah.services.post import MAX_IDENTIFIER_LENGTH

router = APIRouter(prefix="/v1/mailboxes", tags=["mailboxes"])

MAX_SEQ = 2**62

Seq = Annotated[int, Path(ge=1, le=MAX_SEQ)]
MessageFilterParam = Annotated[str | None, Query(max_length=MAX_IDENTIFIER_LENGTH)]


SEND_ROUTE_OPTIONS = needs_mailbox_access(Scope.RUN)
SEND_ROUTE_OPTIONS["openapi_extra"]["requestBody"] = openapi_request_body()


class MailboxBody(Body):
    """POST /mailboxes. With an `address` it is public, without it is private and given one that nobody can guess."""

    address: str | None = None
    ttl_seconds: Number | None = None
    description: str = ""


@router.post("", status_code=201, **needs_mailbox_access(Scope.RUN))
def create_mailbox(body: MailboxBody, state: ApiStateDep, caller: Caller, workspace: WorkspaceParam = None) -> Response:
    """A mailbox, public under a chosen address or private. One that is there stays as it is: 200, `new` false."""
    created = state.context.post.create(
        resolve_caller_workspace(state, caller, workspace),
        address=body.address,
        public=body.address is not None,
        ttl=to_timedelta(body.ttl_seconds, "ttl_seconds"),
        description=body.description,
    )
    headers = {"location": f"/v1/mailboxes/{created.mailbox.address}", "cache-control": "no-store"}
    return json_response(
        {**mailbox_document(created.mailbox), "new": created.new}, 201 if created.new else 200, headers
    )


@router.get("", **needs_mailbox_access(Scope.READ))
def list_mailboxes(
    state: ApiStateDep,
    caller: Caller,
    *,
    workspace: WorkspaceParam = None,
    private: Annotated[bool, Query()] = False,
    cursor: Cursor = None,
    limit: Limit = 100,
) -> Response:
    """Public mailboxes, by address; with `private=true` also those with secret addresses (scope `operate`)."""
    if private:
        require_scope(caller, Scope.OPERATE)
    found = state.context.post.mailboxes(
        resolve_caller_workspace(state, caller, workspace), cursor=cursor, limit=limit, public=not private
    )
    return page_response(map(mailbox_document, found.items), found.next_cursor)


@router.get("/{address}", **needs_mailbox_access(Scope.READ))
def show_mailbox(address: Address, state: ApiStateDep, caller: Caller, workspace: WorkspaceParam = None) -> Response:
    """One mailbox. 404 `mailbox_not_found`, or `mailbox_expired` as long as its end is remembered."""
    return json_response(mailbox_document(get_readable_mailbox(state, caller, workspace, address)))


@router.delete("/{address}", **needs_scope(Scope.RUN))
def delete_mailbox(address: Address, state: ApiStateDep, caller: Caller, workspace: WorkspaceParam = None) -> Response:
    """Delete a mailbox with its messages; who reads it is told. 409 for a session's."""
    workspace_id = resolve_caller_workspace(state, caller, workspace)
    if not state.context.post.delete_mailbox(workspace_id, address):
        raise NotFound(f"no mailbox '{address}'", code="mailbox_not_found")
    return json_response({"address": address, "deleted": True})


@router.post("/{address}/messages", status_code=201, **SEND_ROUTE_OPTIONS)
async def send_message(
    address: Address, request: Request, state: ApiStateDep, caller: Caller, workspace: WorkspaceParam = None
) -> Response:
    """Store a message. As JSON, or the payload itself as the body (any other content type) with `OAH-Priority`,
    `OAH-TTL-Seconds`, `OAH-Delay-Seconds`, `OAH-Key`, `OAH-Tags` and `OAH-Header-NAME`. Repeated under the same
    `Idempotency-Key` it is answered by the first one (200). 413, 429 `mailbox_full`."""
    if not is_json_request(request):
        # JSON a page of another origin cannot send without asking us first; everything else it can.
        require_same_origin(request, state.context.auth)
    workspace_id = await run_in_threadpool(resolve_caller_workspace, state, caller, workspace)
    message = await parse_message_request(request, workspace_id, address, build_sender(caller))
    sent = await run_in_threadpool(_send_one, state, message)
    headers = {"idempotent-replayed": "true"} if sent.duplicate else {}
    if sent.seq is not None:
        headers["location"] = f"/v1/mailboxes/{address}/messages/{sent.seq}"
    return json_response(sent_document(address, sent), 200 if sent.duplicate else 201, headers)


def _send_one(state: ApiState, message: OutgoingMessage) -> SendReceipt:
    [found] = state.context.post.send([message])
    if isinstance(found, RequestError):
        raise found
    return found


@router.get("/{address}/messages", **needs_mailbox_access(Scope.READ))
def list_messages(
    address: Address,
    state: ApiStateDep,
    caller: Caller,
    *,
    workspace: WorkspaceParam = None,
    key: MessageFilterParam = None,
    tag: MessageFilterParam = None,
    since: Annotated[AwareDatetime | None, Query()] = None,
    cursor: Cursor = None,
    limit: Limit = 100,
) -> Response:
    """What is in it, in the order in which it is read, without payloads; it disturbs nobody."""
    mailbox = get_readable_mailbox(state, caller, workspace, address)
    found = state.context.post.list_messages(mailbox.id, cursor=cursor, limit=limit, key=key, tag=tag, since=since)
    return page_response(map(message_metadata_document, found.items), found.next_cursor)


@router.delete("/{address}/messages", **needs_scope(Scope.RUN))
def purge_mailbox(address: Address, state: ApiStateDep, caller: Caller, workspace: WorkspaceParam = None) -> Response:
    """Delete all messages, delayed ones too; the mailbox stays. 409 for a session's."""
    mailbox = get_readable_mailbox(state, caller, workspace, address)
    return json_response({"address": address, "deleted": state.context.post.purge(mailbox.id)})


@router.get("/{address}/messages/{seq}", **needs_mailbox_access(Scope.READ))
def read_message(
    address: Address, seq: Seq, request: Request, state: ApiStateDep, caller: Caller, workspace: WorkspaceParam = None
) -> Response:
    """One message, whole; it stays. With `Accept: application/octet-stream` its payload as it was sent, and the rest
    in headers."""
    mailbox = get_readable_mailbox(state, caller, workspace, address)
    message = state.context.post.peek(mailbox.id, seq)
    if OCTET_STREAM in request.headers.get("accept", ""):
        return payload_response(message)
    return json_response(message_document(message))


@router.delete("/{address}/messages/{seq}", **needs_mailbox_access(Scope.RUN))
def delete_message(
    address: Address, seq: Seq, state: ApiStateDep, caller: Caller, workspace: WorkspaceParam = None
) -> Response:
    """Delete one message for everybody; `deleted` says whether there was something to delete."""
    mailbox = get_readable_mailbox(state, caller, workspace, address)
    return json_response({"address": address, "seq": seq, "deleted": state.context.post.delete(mailbox.id, seq)})
