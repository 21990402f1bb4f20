"""Serve agents' requests on a loopback port, from one event loop in a thread of its own.

The loop never waits for the database: a ticket's blocking methods run in a small thread pool. The number of connections
is limited in total and per session, so that agents cannot use up the file descriptors that the worker needs.

The same loop serves the ports inside sessions' private networks. Only there does it act as a forward proxy.
"""

import asyncio
import logging
import os
import resource
import socket
import ssl
import threading
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from functools import partial
from http.cookiejar import CookieJar, DefaultCookiePolicy
from urllib.request import getproxies

import h11
import httpx

from oah.adapters.proxy.connection import CHUNK_BYTES, AgentConnection
from oah.adapters.proxy.exchange import Exchange, Upstream
from oah.adapters.proxy.headers import find_placeholders
from oah.adapters.proxy.price_list import PriceList
from oah.adapters.proxy.tunnel import Tunnels
from oah.core.model.providers.prices import ModelPrices
from oah.errors import AgentError
from oah.ports.network import Gate
from oah.ports.proxy import Refuse, Ticket, TicketOffice
from oah.tls import create_client_context, list_tls_proxies

log = logging.getLogger(__name__)

MAX_REQUESTS = 1024
MAX_SESSION_REQUESTS = 64
MAX_SESSION_TUNNELS = 128
_TUNNEL_WAIT_SECONDS = 60
_TUNNEL_POLL_SECONDS = 0.1
SPARE_CONNECTIONS = 128
"""The number of connections that may be open beyond the limit on requests.

A further connection closes the oldest one that has no admitted request.
"""
_THREADS = 4
_SAVE_RETRY_SECONDS = 2
_STOP_SECONDS = 5
_UNKNOWN = Refuse(
    401,
    "authentication_error",
    "the request has no placeholder of a session on this worker; "
    "send it unencoded in the header Authorization, X-Api-Key, Api-Key or X-Goog-Api-Key",
)
_BUSY = Refuse(503, "overloaded_error", "the worker's proxy has too many open requests")


class ProxyServer:
    """The worker's HTTP proxy for agents' requests, on a loopback port. Implements `Proxy`.

    It serves from its creation until `stop`. Raises AgentError `proxy_failed`. `ca_variables` lists environment
    variables, besides `NODE_EXTRA_CA_CERTS`, that may name a file of trusted certificates.
    """

    def __init__(
        self, office: TicketOffice, ca_variables: Iterable[str] = (), prices: ModelPrices | None = None
    ) -> None:
        ca_variables = ("NODE_EXTRA_CA_CERTS", *sorted(ca_variables))
        try:
            tls = _create_tls_context(ca_variables)
            client = _create_client(tls)
            self._socket = socket.create_server(("127.0.0.1", 0), backlog=MAX_REQUESTS)
        except (OSError, ValueError, httpx.InvalidURL) as error:
            raise AgentError(
                f"the worker's proxy cannot start: {type(error).__name__}",
                code="proxy_failed",
                hint=f"check the worker's HTTPS_PROXY, HTTP_PROXY, NO_PROXY, SSL_CERT_FILE, {', '.join(ca_variables)}",
            ) from error
        self.url = f"http://127.0.0.1:{self._socket.getsockname()[1]}"
        self._office = office
        self._upstream = Upstream(
            client, ThreadPoolExecutor(_THREADS, "proxy-store"), self._save_soon, PriceList(prices)
        )
        self._max_requests = min(MAX_REQUESTS, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 4)
        self._requests: Counter[str] = Counter()
        self._tunnels, self._open_tunnels = Tunnels(getproxies(), tls), Counter[str]()
        self._unidentified: dict[AgentConnection, None] = {}
        self._unsaved: dict[Ticket, None] = {}
        self._has_unsaved, self._stopping = asyncio.Event(), asyncio.Event()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run, name="proxy", daemon=True)
        self._thread.start()

    def adopt(self, listeners: Sequence[int], gate: Gate) -> Callable[[], None]:
        sockets, closed = [socket.socket(fileno=each) for each in listeners], asyncio.Event()
        self._call_soon(lambda: self._loop.create_task(self._serve_network(sockets, gate, closed)))
        return partial(self._call_soon, closed.set)

    def stop(self) -> None:
        self._call_soon(self._stopping.set)
        self._thread.join(_STOP_SECONDS)

    def _call_soon(self, function: Callable[[], object]) -> None:
        with suppress(RuntimeError):  # The loop has already ended.
            self._loop.call_soon_threadsafe(function)

    def _run(self) -> None:
        with self._upstream.threads as threads:
            with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                runner.run(self._serve())
            threads.submit(all, (ticket.save() for ticket in self._unsaved))

    async def _serve(self) -> None:
        async with self._upstream.client:
            with closing(await _listen(self._socket, partial(self._accept, partial(self._answer, None), set()))):
                saver = asyncio.create_task(self._save_usage())
                await self._stopping.wait()
                saver.cancel()

    async def _serve_network(self, sockets: list[socket.socket], gate: Gate, closed: asyncio.Event) -> None:
        tasks: set[asyncio.Task[object] | None] = set()
        forwards = (partial(self._forward, gate, each.getsockname()[1]) for each in sockets[1:])
        with ExitStack() as servers:
            for listener, answer in zip(sockets, (partial(self._answer, gate), *forwards), strict=True):
                servers.callback((await _listen(listener, partial(self._accept, answer, tasks))).close)
            await closed.wait()
        for task in filter(None, tasks):
            task.cancel()

    async def _accept(
        self,
        answer: Callable[[AgentConnection], Awaitable[None]],
        tasks: set[asyncio.Task[object] | None],
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        agent = AgentConnection(reader, writer)
        tasks.add(asyncio.current_task())
        self._mark_unidentified(agent)
        try:
            with suppress(OSError, h11.ProtocolError, asyncio.CancelledError):  # Its port was closed.
                await answer(agent)
                self._mark_unidentified(agent)
                await agent.linger()
        except Exception:
            log.exception("the proxy failed to serve a request")
        finally:
            tasks.discard(asyncio.current_task())
            self._unidentified.pop(agent, None)
            agent.close()

    def _mark_unidentified(self, agent: AgentConnection) -> None:
        self._unidentified[agent] = None
        if len(self._unidentified) + self._count_admitted() > self._max_requests + SPARE_CONNECTIONS:
            oldest = next(iter(self._unidentified))
            del self._unidentified[oldest]
            oldest.close()

    def _count_admitted(self) -> int:
        return self._requests.total() + self._open_tunnels.total()

    @asynccontextmanager
    async def _admit_tunnel(self, agent: AgentConnection, session_id: str) -> AsyncGenerator[None]:
        """Count a tunnel against the session's and the proxy's limits for the duration of the block.

        At a limit, this waits, because package managers open many connections at once. Half of the proxy's capacity is
        kept for model requests.
        """
        own_limit = min(MAX_SESSION_TUNNELS, self._max_requests // 4)
        async with asyncio.timeout(_TUNNEL_WAIT_SECONDS):
            while self._open_tunnels[session_id] >= own_limit or self._open_tunnels.total() >= self._max_requests // 2:
                await asyncio.sleep(_TUNNEL_POLL_SECONDS)
                if agent not in self._unidentified:
                    raise ConnectionAbortedError
        self._unidentified.pop(agent, None)
        self._open_tunnels[session_id] += 1
        try:
            yield
        finally:
            self._open_tunnels -= Counter([session_id])

    async def _forward(self, gate: Gate, port: int, agent: AgentConnection) -> None:
        async with self._admit_tunnel(agent, gate.session_id):
            await self._tunnels.forward(agent, port)

    async def _answer(self, gate: Gate | None, agent: AgentConnection) -> None:
        try:
            head = await agent.read_head()
        except h11.RemoteProtocolError as error:
            return await agent.refuse(Refuse(error.error_status_hint, "invalid_request_error", "malformed request"))
        if gate is not None and not head.target.startswith(b"/"):
            async with self._admit_tunnel(agent, gate.session_id):
                return await self._tunnels.serve(agent, head, gate)
        if not head.target.startswith(b"/"):
            return await agent.refuse(Refuse(400, "invalid_request_error", "use the proxy's address as a base URL"))
        if (ticket := self._office(find_placeholders(head.headers))) is None:
            return await agent.refuse(_UNKNOWN)
        with closing(ticket):
            if (
                self._requests[ticket.session_id] >= MAX_SESSION_REQUESTS
                or self._count_admitted() >= self._max_requests
            ):
                return await agent.refuse(_BUSY, retry=True)
            self._unidentified.pop(agent, None)
            self._requests[ticket.session_id] += 1
            try:
                return await Exchange(self._upstream, agent, head, ticket).run()
            finally:
                self._requests -= Counter([ticket.session_id])

    def _save_soon(self, ticket: Ticket) -> None:
        self._unsaved[ticket] = None
        self._has_unsaved.set()

    async def _save_usage(self) -> None:
        """Store usage in the background, so that neither a slow database nor an outage delays a stream."""
        while await self._has_unsaved.wait():
            self._has_unsaved.clear()
            for ticket in list(self._unsaved):
                del self._unsaved[ticket]
                if not await asyncio.wrap_future(self._upstream.threads.submit(ticket.save)):
                    self._save_soon(ticket)
                    await asyncio.sleep(_SAVE_RETRY_SECONDS)


async def _listen(
    listener: socket.socket, accept: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
) -> asyncio.Server:
    # Connections inherit the option. Without it, the small parts of a stream wait 40 ms for an acknowledgement.
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    server = await asyncio.start_server(accept, sock=listener, limit=CHUNK_BYTES)
    listener.listen(MAX_REQUESTS)  # The server has shortened the queue to its own default.
    return server


def _create_client(tls: ssl.SSLContext) -> httpx.AsyncClient:
    """Create a client that follows the worker's proxy variables. It keeps no cookies, because sessions share it."""
    limits = httpx.Limits(max_connections=None, max_keepalive_connections=32, keepalive_expiry=30)
    mounts = {
        pattern: httpx.AsyncHTTPTransport(verify=tls, limits=limits, proxy=httpx.Proxy(url, ssl_context=tls))
        for pattern, url in list_tls_proxies().items()
    }
    no_cookies = CookieJar(DefaultCookiePolicy(allowed_domains=()))
    return httpx.AsyncClient(verify=tls, cookies=no_cookies, limits=limits, mounts=mounts)


def _create_tls_context(ca_variables: Iterable[str]) -> ssl.SSLContext:
    """Create a TLS context that trusts the default CAs, and the CA files that these variables name."""
    context = create_client_context()
    for extra in filter(None, map(os.environ.get, ca_variables)):
        with suppress(FileNotFoundError):
            context.load_verify_locations(extra)
    return context
