"""Non-blocking replacements for the three operations in which the client waits: HTTP, WebSockets and sleeping."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import httpx

from oah.client.bridge import await_
from oah.client.transport import Transport, WebSocket

if TYPE_CHECKING:
    from websockets.asyncio.client import ClientConnection


class AsyncTransport(Transport):
    """A transport whose methods must run under `run_bridged`."""

    def _open(self, transport: Any, *, direct: bool, verify: bool) -> httpx.Client:
        # Every concurrent `wait` holds a connection, so the pool has no upper limit.
        limits = httpx.Limits(max_connections=None, max_keepalive_connections=20)
        if transport is None and direct:
            transport = httpx.AsyncHTTPTransport(verify=verify, limits=limits)
        return httpx.Client(
            transport=_BridgedHttp(httpx.AsyncClient(transport=transport, verify=verify, limits=limits))
        )

    def sleep(self, seconds: float) -> None:
        """Wait without blocking the event loop."""
        await_(asyncio.sleep(seconds))

    @contextmanager
    def open_websocket(self, url: str, **options: Any) -> Iterator[WebSocket]:
        """Connect to a WebSocket."""
        from websockets.asyncio.client import connect  # noqa: PLC0415 - slow, and most programs never attach

        connection = await_(connect(url, **options))
        try:
            yield _BridgedWebSocket(connection)
        finally:
            await_(connection.close())


class _BridgedHttp(httpx.BaseTransport):
    def __init__(self, client: httpx.AsyncClient) -> None:
        self._client = client

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        response = await_(self._client.send(request, stream=True))
        response.headers.pop("content-encoding", None)  # `aiter_bytes` has already decoded the body.
        return httpx.Response(response.status_code, headers=response.headers, stream=_BridgedBody(response))

    def close(self) -> None:
        await_(self._client.aclose())


class _BridgedBody(httpx.SyncByteStream):
    def __init__(self, response: httpx.Response) -> None:
        self._response = response

    def __iter__(self) -> Iterator[bytes]:
        chunks = self._response.aiter_bytes()
        while (chunk := await_(anext(chunks, None))) is not None:
            yield chunk

    def close(self) -> None:
        await_(self._response.aclose())


class _BridgedWebSocket:
    def __init__(self, connection: ClientConnection) -> None:
        self._connection = connection

    def recv(self, timeout: float | None = None) -> str | bytes:
        return await_(asyncio.wait_for(self._connection.recv(), timeout))

    def send(self, message: str | bytes) -> None:
        await_(self._connection.send(message))
