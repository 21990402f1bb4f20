"""Run the gateway's listening socket and event loop in a dedicated thread."""

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from typing import cast

from oah.errors import InvalidRequest
from oah.gateway.config import GatewayConfig
from oah.gateway.connection import WRITE_HIGH_WATER, Connection
from oah.gateway.keepalive import Keepalive
from oah.gateway.protocol import frames
from oah.gateway.server_state import ServerState
from oah.runtime.component import ThreadComponent
from oah.runtime.listeners import bind_server, format_address

log = logging.getLogger(__name__)

BACKLOG = 1_024
TCP_NOTSENT_LOWAT = 25
"""The option's number on Linux. Some builds of Python lack its name."""
TLS_HANDSHAKE_SECONDS = 5.0
"""Timeout for the TLS handshake."""


def bind(rules: GatewayConfig) -> socket.socket:
    """Create and bind the listening socket.

    Raises:
        Unavailable: With code `address_taken`, if binding fails.
    """
    listener = bind_server(rules.host, rules.port, setting="OAH_GATEWAY_PORT or --port")
    listener.settimeout(0)
    return listener


def tls_context(rules: GatewayConfig) -> ssl.SSLContext | None:
    """Build the TLS context, or return None if no certificate is configured.

    Raises:
        InvalidRequest: If the certificate or key cannot be loaded.
    """
    if rules.certificate is None:
        return None
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)  # noqa: TID251 - a server's context
    try:
        context.load_cert_chain(rules.certificate, rules.key)
    except (OSError, ssl.SSLError) as error:
        raise InvalidRequest(
            f"the gateway's certificate cannot be used: {error}",
            code="invalid_settings",
            hint="OAH_GATEWAY__TLS_CERTIFICATE and OAH_GATEWAY__TLS_KEY name PEM files",
        ) from error
    return context


class GatewayServer(ThreadComponent):
    """The gateway's server thread. It calls `make` on its event loop to build the shared state."""

    def __init__(
        self, rules: GatewayConfig, listener: socket.socket, tls: ssl.SSLContext | None, make: Callable[[], ServerState]
    ) -> None:
        super().__init__("gateway")
        self._rules = rules
        self._listener = listener
        self._make_state = make
        self._tls = tls
        self._loop: asyncio.AbstractEventLoop | None = None
        self._stop: asyncio.Event | None = None
        self._pending: set[asyncio.Task[None]] = set()
        self.address: tuple[str, int] = (rules.host, listener.getsockname()[1])

    def run(self) -> None:
        """Serve until `stop`."""
        asyncio.run(self._serve())

    def interrupt(self) -> None:
        """Ask the event loop to stop. Safe to call from any thread."""
        loop, stop = self._loop, self._stop
        if loop is not None and stop is not None:
            with suppress(RuntimeError):  # the loop has already closed
                loop.call_soon_threadsafe(stop.set)

    async def _serve(self) -> None:
        self._loop, self._stop = asyncio.get_running_loop(), asyncio.Event()
        state = self._make_state()
        state.info = self._build_info()
        keepalive = self._loop.create_task(Keepalive(state).run())
        keepalive.add_done_callback(lambda _task: self._stop.set() if self._stop is not None else None)
        server = await self._loop.create_server(lambda: self._accept(state), sock=self._listener, backlog=BACKLOG)
        log.info("listening", extra={"url": f"nats://{format_address(*self.address)}"})
        try:
            if not self.stopping.is_set():
                self.mark_started()
                await self._stop.wait()
            if keepalive.done():
                keepalive.result()
        finally:
            server.close()
            keepalive.cancel()
            await self._drain_connections(state)
            state.mail.close()

    async def _drain_connections(self, state: ServerState) -> None:
        """Announce lame duck mode, store pending messages and close all connections."""
        notice = frames.encode_info({**state.info, "ldm": True})
        for connection in list(state.connections):
            connection.write(notice)
        grace = max(self.grace, timedelta(seconds=0.1)).total_seconds()
        with suppress(TimeoutError):
            await asyncio.wait_for(state.flush(), grace)
        for connection in list(state.connections):
            connection.close("stop")
        with suppress(TimeoutError):
            await asyncio.wait_for(state.flush(), grace)
        await asyncio.sleep(0)

    def _accept(self, state: ServerState) -> asyncio.Protocol:
        connection = state.accept()
        return (
            TlsUpgradeProtocol(connection, self._tls, self._pending)
            if self._tls is not None
            else PlainProtocol(connection)
        )

    def _build_info(self) -> dict[str, object]:
        rules, (host, port) = self._rules, self.address
        return {
            "server_id": rules.name,
            "server_name": rules.name,
            "version": rules.version,
            "proto": 1,
            "go": "",
            "host": host,
            "port": port,
            "headers": True,
            "max_payload": rules.max_payload,
            "jetstream": False,
            "auth_required": True,  # makes clients send credentials; anonymous access may still be allowed
            "tls_required": self._tls is not None,
        }


class PlainProtocol(asyncio.Protocol):
    """Configures an unencrypted socket and hands it to the connection."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        configure_socket(transport)
        transport.set_protocol(self.connection)
        self.connection.connection_made(transport)


class TlsUpgradeProtocol(asyncio.Protocol):
    """Sends INFO unencrypted, as NATS requires, then upgrades the connection to TLS."""

    def __init__(self, connection: Connection, context: ssl.SSLContext, pending: set[asyncio.Task[None]]) -> None:
        self._connection = connection
        self._context = context
        self._pending = pending

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        configure_socket(transport)
        raw = cast(asyncio.Transport, transport)
        raw.pause_reading()  # leave the handshake bytes for the TLS layer
        self._connection.connection_made(transport)
        self._connection.begin_tls()
        task = asyncio.get_running_loop().create_task(self._upgrade(raw))
        self._pending.add(task)
        task.add_done_callback(self._pending.discard)

    async def _upgrade(self, raw: asyncio.Transport) -> None:
        try:
            secured = await asyncio.get_running_loop().start_tls(
                raw, self._connection, self._context, server_side=True, ssl_handshake_timeout=TLS_HANDSHAKE_SECONDS
            )
        except (OSError, ssl.SSLError) as error:
            log.info("TLS handshake with a client failed: %s", error, extra={"client": self._connection.name})
            self._connection.close("refused")
            return
        if secured is not None:
            self._connection.finish_tls(secured)

    def connection_lost(self, error: Exception | None) -> None:
        self._connection.connection_lost(error)


def configure_socket(transport: asyncio.BaseTransport) -> None:
    """Disable Nagle's algorithm, enable keepalive and limit unsent data in the kernel.

    Urgent messages cannot overtake data that is already in the kernel's buffer.
    """
    raw = transport.get_extra_info("socket")
    with suppress(OSError):
        raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        raw.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, WRITE_HIGH_WATER)
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
