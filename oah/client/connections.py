"""Lend HTTP connections, so that no two processes, event loops or threads use one at the same time.

A forked child inherits its parent's sockets, and an asyncio socket works only in the loop that opened it. Each process
or loop therefore has its own pool. Within a pool, a request borrows a whole `httpx.Client` with its one connection. In
a shared `httpx.Client`, one thread can close an idle connection that another has just started to use.
"""

import os
import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager
from http.cookiejar import CookieJar
from typing import Protocol

import httpx

from oah.tls import create_proxy_context, list_tls_proxies

MAX_IDLE_CONNECTIONS = 20
"""The most idle connections that a pool keeps. Busy ones have no limit, because each concurrent `wait` holds one."""

Connect = Callable[[], httpx.Client]


class ConnectionPool:
    """The connections of one process or event loop. Thread-safe."""

    def __init__(self, connect: Connect) -> None:
        self._connect = connect
        self._cookies = CookieJar()
        self._lock = threading.RLock()  # The garbage collector can end a stream while the lock is held.
        self._idle: list[httpx.Client] = []
        self._busy: set[httpx.Client] = set()
        self._closed = False

    @contextmanager
    def borrow(self) -> Generator[httpx.Client]:
        """Lend a connection for one request. An exception discards the connection."""
        connection = self._take()
        reusable = False
        try:
            yield connection
            reusable = True
        finally:
            with self._lock:
                self._busy.discard(connection)
                kept = reusable and not self._closed and len(self._idle) < MAX_IDLE_CONNECTIONS
                if kept:
                    self._idle.append(connection)
            if not kept:
                connection.close()

    def close(self) -> None:
        """Close all connections, and refuse further requests."""
        with self._lock:
            self._closed = True
            connections = [*self._idle, *self._busy]
            self._idle.clear()
        for connection in connections:
            connection.close()

    def close_inherited(self) -> None:
        """Close the idle sockets that a forked process has inherited.

        This does not take the pool's lock, because a thread of the parent may have held it during the fork.
        """
        for connection in self._idle:
            connection.close()

    def _take(self) -> httpx.Client:
        with self._lock:
            if self._closed:
                raise RuntimeError("Cannot send a request, as the client has been closed.")
            if self._idle:
                connection = self._idle.pop()
            else:
                connection = self._connect()
                connection.cookies = self._cookies
            self._busy.add(connection)
            return connection


class Pools(Protocol):
    """The connection pools of one client."""

    def current(self) -> ConnectionPool:
        """Return the pool that belongs to the caller."""


class ProcessPools:
    """One pool for each process. It compares process IDs, because servers such as uWSGI skip Python's fork hooks."""

    def __init__(self, connect: Connect, custom: httpx.BaseTransport | None) -> None:
        self._connect = connect
        self._custom = custom
        self._pool = ConnectionPool(connect)
        self._owner = os.getpid()
        self._handovers: dict[int, threading.Lock] = {}

    def current(self) -> ConnectionPool:
        """Return this process's pool."""
        process = os.getpid()
        if self._owner != process:
            with self._handovers.setdefault(process, threading.Lock()):
                if self._owner != process:
                    self._replace_inherited()
                    self._owner = process
        return self._pool

    def _replace_inherited(self) -> None:
        self._pool.close_inherited()
        if isinstance(self._custom, httpx.HTTPTransport):
            self._custom.close()  # It has its own sockets, and reconnects on the next request.
        self._pool = ConnectionPool(self._connect)


class SharedTransport(httpx.BaseTransport):
    """A caller's transport, which stays open when one of the connections that use it closes."""

    def __init__(self, transport: httpx.BaseTransport) -> None:
        self._transport = transport

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        """Pass the request on."""
        return self._transport.handle_request(request)


def list_proxies_with_tls() -> dict[str, httpx.Proxy]:
    """Return the environment's `https://` proxies by URL pattern, each with OAH's checks of its certificate."""
    return {
        pattern: httpx.Proxy(url, ssl_context=create_proxy_context(url)) for pattern, url in list_tls_proxies().items()
    }
