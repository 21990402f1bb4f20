"""Apply one deadline to a whole request: DNS, connection, TLS, sending and receiving.

The HTTP client's own timeouts apply per operation. A server that trickles its response could otherwise block the leader
until its lease expires.
"""

from __future__ import annotations

import socket
import ssl
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

import httpcore2
import httpx2


class Deadline:
    """Per-thread deadline of the current request."""

    def __init__(self, seconds: float, monotonic: Callable[[], float]) -> None:
        self._seconds = seconds
        self._monotonic = monotonic
        self._local = threading.local()

    @contextmanager
    def start(self) -> Iterator[None]:
        """Apply the deadline to this thread for the duration of the block."""
        self._local.end = self._monotonic() + self._seconds
        try:
            yield
        finally:
            self._local.end = None

    def remaining(self, kind: type[httpcore2.TimeoutException]) -> float:
        """Return the remaining seconds, or the full timeout outside a request. Raises `kind` after the deadline."""
        end = getattr(self._local, "end", None)
        left = self._seconds if end is None else min(end - self._monotonic(), self._seconds)
        if left <= 0:
            raise kind("the time of the request is up")
        return float(left)


def install_deadline(client: httpx2.Client, deadline: Deadline) -> None:
    """Apply the deadline to all connections of a client that has not been used yet.

    This sets private attributes, because the library has no public way to replace the network backend.
    """
    for transport in (client._transport, *client._mounts.values()):
        if isinstance(transport, httpx2.HTTPTransport):
            pool: Any = transport._pool
            pool._network_backend = DeadlineBackend(deadline)


class DeadlineBackend(httpcore2.NetworkBackend):
    """Network backend that enforces the request deadline."""

    def __init__(self, deadline: Deadline) -> None:
        self._deadline = deadline
        self._inner = httpcore2.SyncBackend()

    def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[httpcore2.SOCKET_OPTION] | None = None,
    ) -> httpcore2.NetworkStream:
        """Connect to the first address that responds.

        The remaining time is split among the addresses, so an unresponsive one cannot use it all. Raises httpcore2
        errors.
        """
        failure: Exception = httpcore2.ConnectError(f"{host} leads to no address")
        addresses = resolve_host(host, port, self._deadline.remaining(httpcore2.ConnectTimeout))
        for addresses_left, address in zip(range(len(addresses), 0, -1), addresses, strict=True):
            connect_timeout = self._deadline.remaining(httpcore2.ConnectTimeout) / addresses_left
            try:
                stream = self._inner.connect_tcp(address, port, connect_timeout, local_address, socket_options or ())
            except (httpcore2.ConnectError, httpcore2.ConnectTimeout) as error:
                failure = error
                continue
            return DeadlineStream(stream, self._deadline)
        raise failure

    def sleep(self, seconds: float) -> None:
        """Do nothing, since connections are not retried."""


class DeadlineStream(httpcore2.NetworkStream):
    """Stream that applies the request's deadline to every read and write."""

    def __init__(self, inner: httpcore2.NetworkStream, deadline: Deadline) -> None:
        self._inner = inner
        self._deadline = deadline

    def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        return self._inner.read(max_bytes, self._deadline.remaining(httpcore2.ReadTimeout))

    def write(self, buffer: bytes, timeout: float | None = None) -> None:
        """Write the buffer in chunks, checking the deadline before each."""
        for start in range(0, len(buffer), 65_536):
            self._inner.write(buffer[start : start + 65_536], self._deadline.remaining(httpcore2.WriteTimeout))

    def close(self) -> None:
        """Close the connection."""
        self._inner.close()

    def start_tls(
        self, ssl_context: ssl.SSLContext, server_hostname: str | None = None, timeout: float | None = None
    ) -> httpcore2.NetworkStream:
        """Perform the TLS handshake for the original host name within the deadline."""
        left = self._deadline.remaining(httpcore2.ConnectTimeout)
        return DeadlineStream(self._inner.start_tls(ssl_context, server_hostname, left), self._deadline)

    def get_extra_info(self, info: str) -> Any:
        return self._inner.get_extra_info(info)


def resolve_host(host: str, port: int, seconds: float) -> list[str]:
    """Resolve a host name to unique addresses in resolver order. Raises ConnectError or ConnectTimeout.

    `getaddrinfo` has no timeout, so it runs in a daemon thread that is abandoned if it hangs.
    """
    found: list[str] = []
    failed: list[OSError | UnicodeError] = []

    def resolve() -> None:
        try:
            found.extend(str(each[4][0]) for each in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
        except (OSError, UnicodeError) as error:
            failed.append(error)

    resolver = threading.Thread(target=resolve, name="look-up", daemon=True)
    resolver.start()
    resolver.join(seconds)
    if resolver.is_alive():
        raise httpcore2.ConnectTimeout(f"the look-up of {host} takes too long")
    if failed:
        raise httpcore2.ConnectError(f"{host}: {failed[0]}")
    return list(dict.fromkeys(found))
