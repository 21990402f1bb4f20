"""Routes for mailbox subscriptions, queue group receives and message leases."""

from datetime import timedelta
from typing import Annotated

from fastapi import APIRouter, Header, Query, Request
from pydantic import Field
from starlette.concurrency import run_in_threadpool
from starlette.responses import Response, StreamingResponse

from oah.api.auth import Caller, Principal, needs_mailbox_access
from oah.api.dependencies.holds import HeldSubscription, find_holder
from oah.api.dependencies.mailbox_access import (
    Address,
    WorkspaceParam,
    build_access_check,
    get_readable_mailbox,
    get_reader_limit,
    qualify_holder,
    resolve_caller_workspace,
)
from oah.api.openapi.responses import returns, returns_media
from oah.api.schemas.message_requests import to_timedelta
from oah.api.schemas.message_responses import OCTET_STREAM, leased_document, parse_position, payload_response
from oah.api.schemas.requests import PathId
from oah.api.schemas.responses import json_response, to_seconds
from oah.api.state import ApiState, ApiStateDep
from oah.api.streaming.mailbox_subscriptions import LongPollReceive, MailboxReadOptions
from oah.core import documents
from oah.core.model.access.workspace import Scope
from oah.core.model.messaging.mailbox import Mailbox
from oah.core.model.messaging.message import Priority, parse_priority
from oah.core.policy.access.allowance import HeldRequest
from oah.core.specs.base import Body, Number
from oah.errors import Conflict, InvalidRequest, NotFound
from oah.ports.store.messaging.mailboxes import LeasedMessage, Watermarks
from oah.services.messaging.mailboxes import MAX_IDENTIFIER_LENGTH

router = APIRouter(prefix="/v1/mailboxes", tags=["mailboxes"])

MAX_WAIT_SECONDS = 60
MAX_RECEIVE_BATCH = 100
MAX_HOLDER_LENGTH = 64

LastEventId = Annotated[str | None, Header(alias="Last-Event-ID")]
KeepAlive = Annotated[int | None, Query(ge=1, le=60, description="Seconds between comments on an idle stream.")]
PriorityFilter = Annotated[
    list[str] | None, Query(max_length=len(Priority), description="Only include these priorities.")
]


class ReceiveBody(Body):
    """Options for receiving messages. `holder` names the group member so that it can extend its leases."""

    group: str = Field(
        default="default", min_length=1, max_length=MAX_IDENTIFIER_LENGTH, description="Name of the queue group."
    )
    limit: int = Field(default=1, ge=1, le=MAX_RECEIVE_BATCH, description="Maximum number of entries.")
    wait_seconds: Number = Field(
        default=0, ge=0, le=MAX_WAIT_SECONDS, description="Maximum wait for the first message."
    )
    holder: str | None = Field(
        default=None, min_length=1, max_length=MAX_HOLDER_LENGTH, description="Name of the group member."
    )
    priorities: list[str] | None = Field(
        default=None, max_length=len(Priority), description="Only include these priorities."
    )


class NackBody(Body):
    """Options for returning a message to its group."""

    delay_seconds: Number = Field(default=0, ge=0, description="Time before the message can be delivered.")


class HolderBody(Body):
    """The holder whose leases to extend."""

    holder: str = Field(min_length=1, max_length=MAX_HOLDER_LENGTH, description="Name of the group member.")


@router.get(
    "/{address}/subscribe",
    **returns_media("text/event-stream", description="Events whose data is an `EncodedMessage`."),
    **needs_mailbox_access(Scope.READ),
)
async def subscribe_to_mailbox(
    address: Address,
    state: ApiStateDep,
    caller: Caller,
    _: HeldSubscription,
    *,
    workspace: WorkspaceParam = None,
    priority: PriorityFilter = None,
    after: Annotated[str | None, Query(max_length=256)] = None,
    last_event_id: LastEventId = None,
    keep_alive: KeepAlive = None,
) -> Response:
    """Stream existing and new messages over SSE.

    Resume with `Last-Event-ID` or `after`. A `gone` event ends the stream when the mailbox expires or is deleted.
    """
    mailbox = await run_in_threadpool(get_readable_mailbox, state, caller, workspace, address)
    position = last_event_id if last_event_id is not None and last_event_id.strip() else after
    watermarks = parse_position(position, mailbox.id)
    if watermarks is None:
        raise InvalidRequest("Last-Event-ID is not a valid mailbox position")
    interval = state.context.keep_alive if keep_alive is None else timedelta(seconds=keep_alive)
    options = _build_read_options(
        state, caller, mailbox, watermarks=watermarks, priorities=_parse_priorities(priority), keep_alive=interval
    )
    state.mailbox_notifier.check_capacity(options.by, limit=options.limit)
    headers = {"cache-control": "no-store", "x-accel-buffering": "no"}
    return StreamingResponse(state.subscriptions.open(options), media_type="text/event-stream", headers=headers)


@router.post(
    "/{address}/receive",
    **returns(documents.ReceivedMessages, or_media=OCTET_STREAM, other_statuses={204: "No raw message is available."}),
    **needs_mailbox_access(Scope.RUN),
)
async def receive_messages(
    address: Address,
    body: ReceiveBody,
    request: Request,
    state: ApiStateDep,
    caller: Caller,
    workspace: WorkspaceParam = None,
) -> Response:
    """Lease the next available messages for a queue group.

    Acknowledge or delete each message before its lease expires, or it is redelivered. The request waits up to
    `wait_seconds` (at most 60) for the first message.

    With `Accept: application/octet-stream`, returns one raw payload with its lease in `OAH-Lease-Id`, or 204 if there
    is no message.
    """
    raw = OCTET_STREAM in request.headers.get("accept", "")
    if raw and body.limit != 1:
        raise InvalidRequest("a raw response can hold only one message", hint="leave limit out, or ask for JSON")
    mailbox = await run_in_threadpool(get_readable_mailbox, state, caller, workspace, address)
    priorities = _parse_priorities(body.priorities)
    context = state.context
    holder = qualify_holder(mailbox.workspace_id, body.holder or context.ids.nonce())
    options = _build_read_options(
        state, caller, mailbox, watermarks=Watermarks(), priorities=priorities, keep_alive=context.keep_alive
    )

    def take() -> list[LeasedMessage]:
        return context.mailboxes.receive(mailbox.id, body.group, holder, limit=body.limit, priorities=priorities)

    if not body.wait_seconds:
        taken = await run_in_threadpool(take)
    else:
        wait = timedelta(seconds=body.wait_seconds)
        poll = LongPollReceive(state.mailbox_notifier, context.clock, options, body.group)
        with state.allowance.hold(await find_holder(request), HeldRequest.SUBSCRIPTION):
            taken = await poll.wait_for_messages(take, wait=wait, hung_up=lambda: _wait_for_disconnect(request))
    if taken and await request.is_disconnected():
        await run_in_threadpool(_release_leases, state, mailbox, taken)
    if raw:
        return payload_response(taken[0].message, taken[0]) if taken else Response(status_code=204)
    document = {
        "items": [leased_document(one) for one in taken],
        "group": body.group,
        "lease_seconds": to_seconds(context.mailboxes.rules.lease),
    }
    return json_response(document, headers={"cache-control": "no-store"})


@router.post("/leases/extend", **returns(documents.LeaseExtension), **needs_mailbox_access(Scope.RUN))
def extend_leases(body: HolderBody, state: ApiStateDep, caller: Caller, workspace: WorkspaceParam = None) -> Response:
    """Renew all of a holder's leases. `extended` is the number renewed, or 0 if all had expired."""
    holder = qualify_holder(resolve_caller_workspace(state, caller, workspace), body.holder)
    service = state.context.mailboxes
    return json_response({"extended": service.extend(holder), "lease_seconds": to_seconds(service.rules.lease)})


@router.post("/leases/{lease_id}/ack", **returns(documents.LeaseSettlement), **needs_mailbox_access(Scope.RUN))
def ack_message(lease_id: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Acknowledge a message for its group.

    Returns 404 or 409 if the lease has ended, in which case another member may have the message.
    """
    return _end_lease(state, caller, lease_id, ack=True)


@router.post("/leases/{lease_id}/nack", **returns(documents.LeaseSettlement), **needs_mailbox_access(Scope.RUN))
def nack_message(lease_id: PathId, state: ApiStateDep, caller: Caller, body: NackBody | None = None) -> Response:
    """Return a message to its group for redelivery after `delay_seconds`."""
    delay = to_timedelta(body.delay_seconds if body else 0, "delay_seconds") or timedelta(0)
    return _end_lease(state, caller, lease_id, ack=False, delay=delay)


def _end_lease(
    state: ApiState, caller: Principal, lease_id: str, *, ack: bool, delay: timedelta = timedelta(0)
) -> Response:
    mailbox = state.context.mailboxes.leased_mailbox(lease_id)
    own = caller.workspace_id if caller.fence is None else resolve_caller_workspace(state, caller, None)
    if own is not None and mailbox.workspace_id != own:
        raise NotFound("the lease does not exist or has ended", code="lease_not_found")
    if not state.context.mailboxes.end_lease(mailbox.id, lease_id, ack=ack, delay=delay):
        raise Conflict(
            "the lease has ended: another member may have the message", code="lease_over", hint="receive it again"
        )
    return json_response({"lease_id": lease_id, "address": mailbox.address, "settled": "ack" if ack else "nack"})


def _release_leases(state: ApiState, mailbox: Mailbox, taken: list[LeasedMessage]) -> None:
    for leased in taken:
        state.context.mailboxes.end_lease(mailbox.id, leased.lease_id, ack=False, untried=True)


async def _wait_for_disconnect(request: Request) -> None:
    while (await request.receive())["type"] != "http.disconnect":
        pass


def _parse_priorities(words: list[str] | None) -> tuple[Priority, ...]:
    return tuple(sorted({parse_priority(word) for word in words})) if words else tuple(Priority)


def _build_read_options(
    state: ApiState,
    caller: Principal,
    mailbox: Mailbox,
    *,
    watermarks: Watermarks,
    priorities: tuple[Priority, ...],
    keep_alive: timedelta,
) -> MailboxReadOptions:
    return MailboxReadOptions(
        mailbox=mailbox,
        by=caller.actor,
        limit=get_reader_limit(caller),
        watermarks=watermarks,
        priorities=priorities,
        keep_alive=keep_alive,
        allowed=build_access_check(state, caller),
    )
