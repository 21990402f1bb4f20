"""Interface to the HTTP and WebSocket server behind a worker's private endpoint."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Protocol


@dataclass(frozen=True, slots=True)
class EndpointRequest:
    """An incoming request's decoded path, query and bearer token. The token is empty if absent."""

    path: str
    query: Mapping[str, str] = field(default_factory=dict)
    token: str = field(default="", repr=False)
    upgrades: bool = False
    """Whether the request asks for a WebSocket upgrade."""


@dataclass(frozen=True, slots=True)
class EndpointResponse:
    """A plain HTTP response."""

    status: int
    body: bytes
    content_type: str


class PeerDisconnected(Exception):
    """The peer has disconnected or stopped reading."""


class EndpointConnection(Protocol):
    """An accepted WebSocket connection. One thread may send while another receives."""

    @property
    def request(self) -> EndpointRequest: ...

    def send(self, message: bytes | str) -> None:
        """Send a message, blocking while the peer is not reading. Raises PeerDisconnected."""

    def receive(self, timeout: timedelta) -> bytes | str | None:
        """Return the next message, or None on timeout. Raises PeerDisconnected."""

    def close(self, code: int = 1000, reason: str = "") -> None:
        """Close the connection. Idempotent."""


class EndpointServer(Protocol):
    """An HTTP and WebSocket server that runs until `shutdown` is called."""

    @property
    def address(self) -> tuple[str, int]:
        """The bound host and port."""

    def serve(self) -> None:
        """Accept connections in the calling thread, and handle each WebSocket in its own thread."""

    def shutdown(self) -> None:
        """Stop the server and close all connections without waiting for hung ones. Thread-safe and idempotent."""


class EndpointServerFactory(Protocol):
    """Creates a server bound to an address, or raises Unavailable `address_taken`.

    `page` handles every request first. If it returns None, the request is upgraded to a WebSocket and passed to
    `websocket_handler`.
    """

    def __call__(
        self,
        *,
        host: str,
        port: int,
        page: Callable[[EndpointRequest], EndpointResponse | None],
        websocket_handler: Callable[[EndpointConnection], None],
    ) -> EndpointServer: ...
