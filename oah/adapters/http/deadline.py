"""Apply one deadline to a whole request: DNS, connection, TLS, sending and receiving.

The HTTP client's own timeouts apply per operation. A server that trickles its response could otherwise block the caller
indefinitely. The classes work with both `httpcore` and `httpcore2`, which the caller passes as `library`.
"""

import socket
import ssl
import threading
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager
from dataclasses import dataclass
from types import ModuleType
from typing import Any


class Deadline:
    """Per-thread deadline of the current request."""

    def __init__(self, seconds: float, monotonic: Callable[[], float]) -> None:
        self._seconds = seconds
        self._monotonic = monotonic
        self._local = threading.local()

    @contextmanager
    def start(self) -> Generator[None]:
        """Apply the deadline to this thread for the duration of the block."""
        self._local.end = self._monotonic() + self._seconds
        try:
            yield
        finally:
            self._local.end = None

    def remaining(self, kind: type[Exception]) -> float:
        """Return the remaining seconds, or the full timeout outside a request. Raises `kind` after the deadline."""
        end = getattr(self._local, "end", None)
        left = self._seconds if end is None else min(end - self._monotonic(), self._seconds)
        if left <= 0:
            raise kind("the request timed out")
        return float(left)


class DeadlineBackend:
    """Network backend that enforces the request deadline."""

    def __init__(self, deadline: Deadline, library: ModuleType) -> None:
        self._library = library
        self._deadline = deadline
        self._inner = self._library.SyncBackend()

    def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[Any] | None = None,
    ) -> DeadlineStream:
        """Connect to the first address that responds.

        The remaining time is split among the addresses, so an unresponsive one cannot use it all.
        """
        failure: Exception = self._library.ConnectError(f"{host} does not resolve to an address")
        addresses = self.resolve(host, port)
        for addresses_left, address in zip(range(len(addresses), 0, -1), addresses, strict=True):
            connect_timeout = self._deadline.remaining(self._library.ConnectTimeout) / addresses_left
            try:
                stream = self._inner.connect_tcp(address, port, connect_timeout, local_address, socket_options or ())
            except (self._library.ConnectError, self._library.ConnectTimeout) as error:
                failure = error
                continue
            return DeadlineStream(stream, self._deadline, self._library)
        raise failure

    def resolve(self, host: str, port: int) -> list[str]:
        """Return the addresses to try, in order."""
        return resolve_host(host, port, self._deadline.remaining(self._library.ConnectTimeout), self._library)

    def sleep(self, seconds: float) -> None:
        """Do nothing, since connections are not retried."""


@dataclass(frozen=True, slots=True)
class DeadlineStream:
    """Stream that applies the request's deadline to every read and write."""

    inner: Any
    deadline: Deadline
    library: ModuleType

    def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        return bytes(self.inner.read(max_bytes, self.deadline.remaining(self.library.ReadTimeout)))

    def write(self, buffer: bytes, timeout: float | None = None) -> None:
        """Write the buffer in chunks, checking the deadline before each."""
        for start in range(0, len(buffer), 65_536):
            self.inner.write(buffer[start : start + 65_536], self.deadline.remaining(self.library.WriteTimeout))

    def close(self) -> None:
        """Close the connection."""
        self.inner.close()

    def start_tls(
        self, ssl_context: ssl.SSLContext, server_hostname: str | None = None, timeout: float | None = None
    ) -> DeadlineStream:
        """Perform the TLS handshake for the original host name within the deadline."""
        left = self.deadline.remaining(self.library.ConnectTimeout)
        return DeadlineStream(self.inner.start_tls(ssl_context, server_hostname, left), self.deadline, self.library)

    def get_extra_info(self, info: str) -> Any:
        return self.inner.get_extra_info(info)


def resolve_host(host: str, port: int, seconds: float, library: ModuleType) -> list[str]:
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
        raise library.ConnectTimeout(f"DNS lookup of {host} timed out")
    if failed:
        raise library.ConnectError(f"{host}: {failed[0]}")
    return list(dict.fromkeys(found))
