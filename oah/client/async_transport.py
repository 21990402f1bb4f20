"""Non-blocking replacements for the three operations in which the client waits: HTTP, WebSockets and sleeping."""

import asyncio
import inspect
import os
import time
from collections.abc import AsyncGenerator, Awaitable, Generator, Iterator
from contextlib import contextmanager
from ssl import SSLContext
from typing import Any

import httpx
lazy from websockets.asyncio.client import ClientConnection, connect  # Most programs never attach.

from oah.client.bridge import await_, run_bridged
from oah.client.connections import Connect, ConnectionPool, Pools, SharedTransport, list_proxies_with_tls
from oah.client.patience import TIMEOUT_MESSAGE
from oah.client.transport import Transport, WebSocket


class AsyncTransport(Transport):
    """A transport whose methods must run under `run_bridged`."""

    @staticmethod
    def _connect(custom: Any, verify: SSLContext, *, use_proxies: bool) -> httpx.Client:
        proxies = list_proxies_with_tls() if use_proxies and custom is None else {}
        mounts = {pattern: httpx.AsyncHTTPTransport(verify=verify, proxy=proxy) for pattern, proxy in proxies.items()}
        bridged = _BridgedHttp(httpx.AsyncClient(transport=custom, verify=verify, trust_env=use_proxies, mounts=mounts))
        return httpx.Client(transport=bridged if custom is None else SharedTransport(bridged))

    def _build_pools(self, connect: Connect) -> Pools:
        return _LoopPools(connect)

    def _close_custom(self) -> None:
        await_(self._custom.aclose())

    def sleep(self, seconds: float) -> None:
        """Wait without blocking the event loop."""
        await_(asyncio.sleep(seconds))

    def resolve(self, result: object, deadline: float | None) -> object:
        """Return a callback's result, and await it if necessary."""
        return await_(_finish_by(result, deadline)) if inspect.isawaitable(result) else result

    @contextmanager
    def open_websocket(self, url: str, **options: Any) -> Generator[WebSocket]:
        """Connect to a WebSocket."""
        connection = await_(connect(url, **options))
        try:
            yield _BridgedWebSocket(connection)
        finally:
            await_(connection.close())


class _LoopPools:
    """One pool for each event loop of each process."""

    def __init__(self, connect: Connect) -> None:
        self._connect = connect
        self._pools: dict[tuple[int, asyncio.AbstractEventLoop], tuple[ConnectionPool, AsyncGenerator[None]]] = {}

    def current(self) -> ConnectionPool:
        owner = (os.getpid(), asyncio.get_running_loop())
        if owner not in self._pools:
            self._forget_closed_loops()
            pool = ConnectionPool(self._connect)
            closer = _close_with_loop(pool)
            self._pools[owner] = (pool, closer)
            await_(anext(closer))
        return self._pools[owner][0]

    def _forget_closed_loops(self) -> None:
        for process, loop in self._pools.copy():
            if loop.is_closed():
                self._pools.pop((process, loop), None)


async def _close_with_loop(pool: ConnectionPool) -> AsyncGenerator[None]:
    """Close a pool when its loop shuts down. asyncio has no hook for that, but it closes unfinished generators."""
    process = os.getpid()
    try:
        yield
    finally:
        if os.getpid() == process:
            await run_bridged(pool.close)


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


async def _finish_by(callback: Awaitable[object], deadline: float | None) -> object:
    """Await a callback, and cancel it at the monotonic deadline."""
    limit = asyncio.timeout(None if deadline is None else deadline - time.monotonic())
    try:
        async with limit:
            return await callback
    except TimeoutError:
        if limit.expired():
            raise TimeoutError(TIMEOUT_MESSAGE) from None
        raise
