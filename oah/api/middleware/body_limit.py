"""Read a request's whole body before its route runs, within the limits on size and memory.

All bodies of one process share `KEYED_BYTES`, or eight times the limit of one body if that is more. JSON counts with
its estimated size after parsing. The large bodies of one key get half of the space that other keys leave. A body that
has been arriving for ten seconds gets a 503 if another request needs its space.
"""

from starlette.datastructures import Headers
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from oah.api import problems
from oah.api.auth import Principal
from oah.api.middleware.body_buffers import BodyBuffer, BodyBuffers
from oah.errors import InvalidRequest, OahError, PayloadTooLarge
from oah.ports.clock import Clock

KEYED_BYTES = 256 * 1024 * 1024
KEYLESS_BYTES = 32 * 1024 * 1024
"""Requests without a key, such as a forge's webhooks, have buffers of their own."""


class BodyLimit:
    """ASGI middleware that passes on only complete bodies of up to `limit` bytes.

    It responds with 413 to larger ones, and with 503 while the buffers are full. The server discards the rest of a
    rejected body so that the client can read the response.
    """

    def __init__(self, app: ASGIApp, *, limit: int, clock: Clock) -> None:
        self._app = app
        self._limit = limit
        self._keyed = BodyBuffers(clock, capacity_bytes=max(KEYED_BYTES, 8 * limit))
        self._keyless = BodyBuffers(clock, capacity_bytes=max(KEYLESS_BYTES, 2 * limit))

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or scope["method"] in ("GET", "HEAD", "OPTIONS"):
            await self._app(scope, receive, send)
            return
        headers = Headers(scope=scope)
        caller: Principal | None = scope.get("state", {}).get("principal")
        buffers = self._keyed if caller else self._keyless
        # No route parses the body of a request without a key.
        is_json = caller is not None and "json" in headers.get("content-type", "").lower()
        with buffers.open(caller.holder if caller else "") as buffer:
            try:
                self._check_size(_read_content_length(headers))
                await self._read(receive, buffers, buffer)
                body = buffers.finish(buffer, is_json=is_json)
            except OahError as error:
                await problems.error_response(error)(scope, receive, send)
                return
            await self._app(scope, _replay(body, receive), send)

    def _check_size(self, size: int) -> None:
        if size > self._limit:
            raise PayloadTooLarge(f"the body is larger than {self._limit} bytes")

    async def _read(self, receive: Receive, buffers: BodyBuffers, buffer: BodyBuffer) -> None:
        while True:
            message = await receive()
            if message["type"] != "http.request":
                raise InvalidRequest("the connection closed before the end of the request body")
            self._check_size(len(buffer.data) + len(message.get("body", b"")))
            # A chunk that stayed in the message would not be freed with a slow sender's buffer.
            buffers.append(buffer, message.pop("body", b""))
            if not message.get("more_body", False):
                return


def _read_content_length(headers: Headers) -> int:
    text = headers.get("content-length", "")
    return int(text) if text.isdecimal() else 0


def _replay(body: bytes, receive: Receive) -> Receive:
    given = False

    async def again() -> Message:
        nonlocal given
        if given:
            return await receive()
        given = True
        return {"type": "http.request", "body": body, "more_body": False}

    return again
