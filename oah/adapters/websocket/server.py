"""Serve HTTP and WebSockets on one port, with a thread per connection.

Connections are few and must never block agents. A peer that stops reading blocks only its own thread and is
disconnected after 30 seconds.
"""

import logging
import socket
import struct
import threading
from collections.abc import Callable
from datetime import timedelta
from http import HTTPStatus
from urllib.parse import parse_qsl, unquote, urlsplit

from websockets.datastructures import Headers
from websockets.exceptions import ConnectionClosed
from websockets.http11 import Request, Response
from websockets.sync.server import Server, ServerConnection, serve

from oah.core.dialogue.frames import LONGEST_FRAME
from oah.errors import Unavailable
from oah.ports.worker_server import EndpointConnection, EndpointRequest, EndpointResponse, PeerDisconnected

_SEND_SECONDS = 30
_PING_SECONDS = 20.0
_SHUTDOWN_SECONDS = 2.0
_THREAD_RETRY_SECONDS = 0.2
_MAX_QUEUED_FRAMES = 16

_log = logging.getLogger(__name__)
_library_log = logging.getLogger(f"{__name__}.library")
_library_log.setLevel(logging.ERROR)


class WebSocketServer:
    """Serves HTTP and WebSocket connections on a bound socket. Implements `EndpointServer`."""

    def __init__(
        self,
        bound: socket.socket,
        *,
        page: Callable[[EndpointRequest], EndpointResponse | None],
        websocket_handler: Callable[[EndpointConnection], None],
    ) -> None:
        self._address: tuple[str, int] = bound.getsockname()[:2]
        self._http_handler = page
        self._websocket_handler = websocket_handler
        self._bound = bound
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        self._server = self._create_server()

    def _create_server(self) -> Server:
        return serve(
            self._handle,
            sock=self._bound,
            process_request=self._process_request,
            compression=None,
            server_header=None,
            open_timeout=5,
            ping_interval=_PING_SECONDS,
            ping_timeout=_PING_SECONDS,
            close_timeout=1,
            max_size=LONGEST_FRAME,
            max_queue=_MAX_QUEUED_FRAMES,
            logger=_library_log,
        )

    @property
    def address(self) -> tuple[str, int]:
        return self._address

    def serve(self) -> None:
        """Serve until shutdown. If called from a daemon thread, the connection threads are daemons too."""
        while True:
            try:
                return self._server.serve_forever()
            except RuntimeError as error:  # The container is at its process limit.
                _log.warning("cannot serve a connection: %s", error)
            self._stopping.wait(_THREAD_RETRY_SECONDS)
            with self._lock:
                if self._stopping.is_set():
                    return None
                # The library's server cannot resume. Its open connections continue on their own threads.
                self._server = self._create_server()

    def shutdown(self) -> None:
        """Shut down the server, waiting at most two seconds."""
        with self._lock:
            self._stopping.set()
        shutdown_thread = threading.Thread(target=self._server.shutdown, name="endpoint-shut", daemon=True)
        shutdown_thread.start()
        shutdown_thread.join(_SHUTDOWN_SECONDS)

    def _process_request(self, _: ServerConnection, request: Request) -> Response | None:
        parsed_request = _parse_request(request)
        page = self._http_handler(parsed_request)
        if page is None:
            return None
        headers = Headers(
            {
                "Content-Type": page.content_type,
                "Content-Length": str(len(page.body)),
                "Cache-Control": "no-store",
                "Connection": "close",
            }
        )
        return Response(page.status, HTTPStatus(page.status).phrase, headers, page.body)

    def _handle(self, connection: ServerConnection) -> None:
        request = connection.request
        assert request is not None
        limit = struct.pack("ll", _SEND_SECONDS, 0)
        connection.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, limit)
        websocket = WebSocketServerConnection(connection, _parse_request(request))
        try:
            self._websocket_handler(websocket)
        except PeerDisconnected:
            pass
        except Exception:  # noqa: BLE001 - a failing handler closes only its own connection
            _log.exception("WebSocket handler for %s failed", websocket.request.path)
            websocket.close(1011, "broken")


class WebSocketServerConnection:
    """Server side of one WebSocket connection."""

    def __init__(self, connection: ServerConnection, request: EndpointRequest) -> None:
        self._connection = connection
        self.request = request

    def send(self, message: bytes | str) -> None:
        try:
            self._connection.send(message)
        except (ConnectionClosed, OSError) as error:
            raise PeerDisconnected(str(error)) from error

    def receive(self, timeout: timedelta) -> bytes | str | None:
        """Return the next message, or None on timeout."""
        try:
            return self._connection.recv(timeout=timeout.total_seconds())
        except TimeoutError:
            return None
        except (ConnectionClosed, OSError) as error:
            raise PeerDisconnected(str(error)) from error

    def close(self, code: int = 1000, reason: str = "") -> None:
        """Close the connection, truncating the reason to 100 characters."""
        self._connection.close(code, reason[:100])


def open_server(
    *,
    host: str,
    port: int,
    page: Callable[[EndpointRequest], EndpointResponse | None],
    websocket_handler: Callable[[EndpointConnection], None],
) -> WebSocketServer:
    """Bind the address and return a server. Raises Unavailable `address_taken`."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        bound = socket.create_server((host, port), family=family, dualstack_ipv6=host == "::")
    except (OSError, OverflowError, ValueError) as error:
        raise Unavailable(
            f"cannot listen on {host}:{port}: {error}",
            code="address_taken",
            hint="choose an address of this machine and an unused port (0 selects a free one)",
        ) from error
    return WebSocketServer(bound, page=page, websocket_handler=websocket_handler)


def _parse_request(request: Request) -> EndpointRequest:
    parts = urlsplit(request.path)
    kind, _, token = request.headers.get("Authorization", "").partition(" ")
    return EndpointRequest(
        unquote(parts.path),
        dict(parse_qsl(parts.query)),
        token.strip() if kind.lower() == "bearer" else "",
        request.headers.get("Upgrade", "").lower() == "websocket",
    )
