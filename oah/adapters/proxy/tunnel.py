"""Carry the connections of a private network to its allowed hosts, directly or through the worker's own proxy."""

import asyncio
import base64
import socket
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from urllib.parse import SplitResult, unquote, urlsplit
from urllib.request import proxy_bypass_environment  # type: ignore[attr-defined]

import h11

from oah.adapters.proxy.connection import CHUNK_BYTES, AgentConnection, Headers
from oah.core.parsing.hosts import LOCALHOST, format_host
from oah.core.policy.isolation.egress import PORTS
from oah.core.policy.isolation.hosts import explain_refused_address, find_endpoint
from oah.ports.network import Gate
from oah.ports.proxy import Refuse

_CONNECT_SECONDS = 30
_ADDRESS_SECONDS = 10
_HALF_CLOSED_SECONDS = 120
_NOT_SENT = frozenset({b"host", b"connection", b"keep-alive", b"upgrade", b"expect", b"te"})
_NOT_LISTED = "not in allowed_hosts"

type _Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class _RefusedAddress(OSError):
    """An allowed name resolves only to addresses that no list can allow."""


class Tunnels:
    """Connects an agent to other hosts and relays the traffic.

    Methods raise OSError or `h11.ProtocolError`. `proxies` holds the worker's proxy variables by scheme.
    """

    def __init__(self, proxies: Mapping[str, str], tls: ssl.SSLContext) -> None:
        self._proxies = dict(proxies)
        self._tls = tls

    async def forward(self, agent: AgentConnection, port: int) -> None:
        """Connect the agent to a port of the worker's own loopback interface."""
        async with self._connect(LOCALHOST, port, None) as upstream:
            await _splice(agent, upstream)

    async def serve(self, agent: AgentConnection, head: h11.Request, gate: Gate) -> None:
        """Serve a `CONNECT` request, or one with an absolute HTTP URL."""
        target, is_connect = head.target.decode("latin-1"), head.method == b"CONNECT"
        url = f"https://{target}" if is_connect else target
        if (endpoint := find_endpoint(url)) is None or not (is_connect or url.startswith("http://")):
            return await agent.refuse(Refuse(400, "invalid_request_error", "expected CONNECT or an http:// URL"))
        if not gate.allows(*endpoint):
            return await _refuse(agent, gate, *endpoint, _NOT_LISTED)
        try:
            proxy = self._choose_proxy("https" if is_connect else "http", *endpoint)
            async with self._connect(*endpoint, proxy) as upstream:
                if is_connect:
                    await _open_tunnel(agent, upstream, format_host(*endpoint), proxy)
                else:
                    await _send_request(agent, head, upstream, endpoint, proxy)
        except _RefusedAddress as error:
            await _refuse(agent, gate, *endpoint, str(error))
        except (OSError, ValueError) as error:
            if agent.can_respond:
                reason = str(error) if isinstance(error, OSError) else "the worker's proxy address is invalid"
                message = f"cannot reach {format_host(*endpoint)}: {reason or 'timed out'}"
                await agent.refuse(Refuse(502, "api_error", message), retry=True)
        return None

    def _choose_proxy(self, scheme: str, host: str, port: int) -> SplitResult | None:
        url = self._proxies.get(scheme) or self._proxies.get("all")
        if not url or host == LOCALHOST or proxy_bypass_environment(f"{host}:{port}", self._proxies):
            return None
        with suppress(ValueError):  # Only the other proxy resolves a name, but an address can be checked here.
            if reason := explain_refused_address(host, host):
                raise _RefusedAddress(reason)
        proxy = urlsplit(url if "://" in url else f"http://{url}")
        if proxy.scheme not in PORTS:
            raise ConnectionError(f"the worker's proxy must use HTTP or HTTPS, not {proxy.scheme}")
        return proxy

    @asynccontextmanager
    async def _connect(self, host: str, port: int, proxy: SplitResult | None) -> AsyncGenerator[_Streams]:
        async with asyncio.timeout(_CONNECT_SECONDS):
            if proxy is None:
                reader, writer = await _connect_directly("127.0.0.1" if host == LOCALHOST else host, port)
            else:
                tls = self._tls if proxy.scheme == "https" else None
                reader, writer = await asyncio.open_connection(
                    proxy.hostname, proxy.port or PORTS[proxy.scheme], ssl=tls
                )
        try:
            if writer.can_write_eof():
                writer.transport.set_write_buffer_limits(0)  # Closing must not drop buffered output.
            yield reader, writer
        finally:
            writer.transport.abort()


async def _refuse(agent: AgentConnection, gate: Gate, host: str, port: int, reason: str) -> None:
    """Record a refused connection, and answer the agent with 403.

    The reason is in the status line too, because programs do not print the body.
    """
    gate.record_refusal(host, port, reason)
    message = f"{format_host(host, port)}: {reason}"
    await agent.refuse(Refuse(403, "host_refused", message), phrase=f"Refused by OAH: {message}")


async def _connect_directly(host: str, port: int) -> _Streams:
    """Connect to an address that was checked, so that a second lookup cannot give another one."""
    found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    reasons = {str(each[4][0]): explain_refused_address(host, str(each[4][0])) for each in found}
    addresses = [address for address, reason in reasons.items() if reason is None]
    if not addresses:
        raise _RefusedAddress(next(iter(reasons.values())))
    for address in addresses[:-1]:
        with suppress(OSError):
            return await asyncio.wait_for(asyncio.open_connection(address, port), _ADDRESS_SECONDS)
    return await asyncio.open_connection(addresses[-1], port)


def _authorize(proxy: SplitResult | None) -> Headers:
    if proxy is None or proxy.username is None:
        return []
    login = f"{unquote(proxy.username)}:{unquote(proxy.password or '')}"
    return [(b"Proxy-Authorization", b"Basic " + base64.b64encode(login.encode()))]


async def _open_tunnel(agent: AgentConnection, upstream: _Streams, authority: str, proxy: SplitResult | None) -> None:
    reader, writer = upstream
    if proxy is not None:
        headers = [(b"Host", authority.encode()), *_authorize(proxy)]
        writer.write(h11.Connection(h11.CLIENT).send(h11.Request(method="CONNECT", target=authority, headers=headers)))
        try:
            answer = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), _CONNECT_SECONDS)
        except EOFError, asyncio.LimitOverrunError:
            answer = b""
        if (status := answer[9:12].decode(errors="replace")) != "200":
            raise ConnectionError(f"the worker's proxy answered {status or 'nothing'}")
    await agent.write_raw(b"HTTP/1.1 200 Connection established\r\n\r\n")
    await _splice(agent, upstream)


async def _send_request(
    agent: AgentConnection, head: h11.Request, upstream: _Streams, endpoint: tuple[str, int], proxy: SplitResult | None
) -> None:
    """Send exactly one request. A second one on the connection could name another host to the worker's proxy."""
    reader, writer = upstream
    authority = format_host(endpoint[0], None if endpoint[1] == PORTS["http"] else endpoint[1]).encode()
    path = b"/" + head.target.removeprefix(b"http://").partition(b"/")[2]
    kept = [each for each in head.headers.raw_items() if _is_forwarded(each[0].lower())]
    headers = [(b"Host", authority), *kept, (b"Connection", b"close"), *_authorize(proxy)]
    target = path if proxy is None else b"http://" + authority + path
    client = h11.Connection(h11.CLIENT)
    writer.write(client.send(h11.Request(method=head.method, target=target, headers=headers)))
    async for chunk in agent.read_body():
        writer.write(client.send(h11.Data(data=chunk)))
        await writer.drain()
    writer.write(client.send(h11.EndOfMessage()))
    tasks = (asyncio.create_task(_copy(reader.read, agent.write_raw)), asyncio.create_task(agent.wait_until_closed()))
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        await _cancel(tasks)
    done.pop().result()


def _is_forwarded(header: bytes) -> bool:
    return header not in _NOT_SENT and not header.startswith(b"proxy-")


async def _splice(agent: AgentConnection, upstream: _Streams) -> None:
    """Copy both directions. Once one has ended, the other may continue for as long as it carries data."""
    reader, writer = upstream
    active = asyncio.Event()

    async def send(data: bytes) -> None:
        active.set()
        if data:
            writer.write(data)
            await writer.drain()
        elif writer.can_write_eof():
            writer.write_eof()

    async def deliver(data: bytes) -> None:
        active.set()
        await agent.write_raw(data)

    tasks = (asyncio.create_task(_copy(agent.read_raw, send)), asyncio.create_task(_copy(reader.read, deliver)))
    try:
        done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        done.pop().result()
        while pending and active.is_set():
            active.clear()
            _, pending = await asyncio.wait(pending, timeout=_HALF_CLOSED_SECONDS)
    finally:
        await _cancel(tasks)


async def _copy(read: Callable[[int], Awaitable[bytes]], write: Callable[[bytes], Awaitable[None]]) -> None:
    """Copy a stream, and then write empty bytes for its end."""
    while data := await read(CHUNK_BYTES):
        await write(data)
    await write(b"")


async def _cancel(tasks: tuple[asyncio.Task[None], ...]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
