"""Routes that stream session and run events over SSE."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import ExitStack, aclosing
from datetime import timedelta
from typing import Annotated

from fastapi import APIRouter, Header, Query
from starlette.concurrency import run_in_threadpool
from starlette.responses import Response, StreamingResponse
from starlette.types import Receive, Send
from starlette.types import Scope as Circumstances

from oah.api.auth import KEY_CHECK_SECONDS, Caller, Principal, needs_scope, needs_scope_or_parent
from oah.api.dependencies.holds import HeldStream
from oah.api.dependencies.mailbox_access import build_access_check
from oah.api.dependencies.run_scope import resolve_run_workspace
from oah.api.openapi.responses import returns_events
from oah.api.schemas.requests import PathId
from oah.api.state import ApiState, ApiStateDep
from oah.core.model.access.workspace import Scope
from oah.core.model.ids import RunId, SessionId
from oah.errors import InvalidRequest, Unauthorized, Unavailable
from oah.services.runs import events

router = APIRouter(prefix="/v1", tags=["events"])

MAX_EVENT_NUMBER = 2**62

After = Annotated[int | None, Query(ge=0, le=MAX_EVENT_NUMBER)]
LastEventId = Annotated[str | None, Header(alias="Last-Event-ID")]
KeepAlive = Annotated[int | None, Query(ge=1, le=60, description="Seconds between comments on an idle stream.")]

NO_CONTENT = 204
"""Status that tells a browser's EventSource not to reconnect."""


@router.get(
    "/sessions/{session_id}/events",
    **returns_events(),
    **needs_scope(Scope.READ),
)
async def stream_session_events(
    session_id: PathId,
    state: ApiStateDep,
    caller: Caller,
    _: HeldStream,
    after: After = None,
    last_event_id: LastEventId = None,
    keep_alive: KeepAlive = None,
) -> Response:
    """Stream a session's events until the client disconnects."""
    return await _open_stream(
        state, caller, SessionId(session_id), None, _parse_position(after, last_event_id), keep_alive
    )


@router.get(
    "/runs/{run_id}/events",
    **returns_events(other_statuses={204: "The client already has the last event."}),
    **needs_scope_or_parent(Scope.READ),
)
async def stream_run_events(
    run_id: PathId,
    state: ApiStateDep,
    caller: Caller,
    _: HeldStream,
    after: After = None,
    last_event_id: LastEventId = None,
    keep_alive: KeepAlive = None,
) -> Response:
    """Stream a run's events up to its terminal event. Returns 204 if the client already has that event."""
    return await _open_stream(state, caller, None, RunId(run_id), _parse_position(after, last_event_id), keep_alive)


def _parse_position(after: int | None, last_event_id: str | None) -> int | None:
    """Return the resume position. The header wins because a reconnecting browser repeats its original query."""
    if last_event_id is None or not last_event_id.strip():
        return after
    if not (last_event_id.isascii() and last_event_id.isdigit()) or int(last_event_id[:20]) > MAX_EVENT_NUMBER:
        raise InvalidRequest("Last-Event-ID is not a valid event number")
    return int(last_event_id)


async def _open_stream(
    state: ApiState,
    caller: Principal,
    session_id: SessionId | None,
    run_id: RunId | None,
    after: int | None,
    keep_alive: int | None,
) -> Response:
    if state.streams.closing:
        raise Unavailable("the API process is shutting down", hint="connect again")
    store = state.context.store
    with ExitStack() as reservation:
        reservation.enter_context(state.streams.reserve_stream(None if caller.fence is None else caller.actor))
        target = await run_in_threadpool(_resolve_subject, state, caller, session_id, run_id)
        after = await run_in_threadpool(events.translate_position, store.events, target, after) if after else after
        if after is not None and await run_in_threadpool(events.is_exhausted, store.events, target, after=after):
            return Response(status_code=NO_CONTENT)
        interval = state.context.keep_alive if keep_alive is None else timedelta(seconds=keep_alive)
        frames = state.streams.open(target, after=after, keep_alive=interval)
        unchecked = caller.key is None and caller.fence is None
        return _EventStreamResponse(
            frames if unchecked else _stream_while_authorized(frames, build_access_check(state, caller)),
            reservation.pop_all(),
        )


class _EventStreamResponse(StreamingResponse):
    """An SSE response that counts against the reader limit until it ends."""

    def __init__(self, frames: AsyncIterator[bytes], place: ExitStack) -> None:
        headers = {"cache-control": "no-store", "x-accel-buffering": "no"}
        super().__init__(frames, media_type="text/event-stream", headers=headers)
        self._reservation = place

    async def __call__(self, scope: Circumstances, receive: Receive, send: Send) -> None:
        with self._reservation:
            await super().__call__(scope, receive, send)


def _resolve_subject(
    state: ApiState, caller: Principal, session_id: SessionId | None, run_id: RunId | None
) -> events.StreamSource:
    workspace_id = caller.workspace_id if run_id is None else resolve_run_workspace(state, caller, run_id)
    return events.load_source(state.context.store.sessions, state.context.store.runs, session_id, run_id, workspace_id)


async def _stream_while_authorized(frames: AsyncGenerator[bytes], check: Callable[[], None]) -> AsyncIterator[bytes]:
    """Yield frames while the caller's key is valid. A store outage does not fail the check."""
    clock = asyncio.get_running_loop().time
    checked_at = clock()
    async with aclosing(frames):
        async for frame in frames:
            if clock() - checked_at >= KEY_CHECK_SECONDS:
                checked_at = clock()
                try:
                    await run_in_threadpool(check)
                except Unauthorized:
                    return
                except Unavailable:
                    pass
            yield frame
