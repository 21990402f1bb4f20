"""Network backend that enforces the egress policy and one overall deadline per request.

The host name is resolved once, and the connection goes to an IP address that passed the policy. This prevents DNS
rebinding. The Host header and TLS still use the host name.
"""

from __future__ import annotations

import socket
import ssl
import threading
import time
from collections.abc import Iterable
from typing import Any

import httpcore

from oah.core.policy import egress as addresses


class EgressDenied(Exception):
    """The egress policy denies every address of the host."""


class HostNotResolved(Exception):
    """The host name could not be resolved."""


class Deadline:
    """Overall deadline of one request."""

    def __init__(self, seconds: float) -> None:
        self._end = time.monotonic() + seconds

    def remaining(self, kind: type[httpcore.TimeoutException]) -> float:
        """Return the remaining seconds, or raise `kind` if the deadline has passed."""
        left = self._end - time.monotonic()
        if left <= 0:
            raise kind("the time of the call is up")
        return left


class EgressCheckedBackend(httpcore.NetworkBackend):
    """httpcore backend for one request, which connects only to allowed addresses."""

    def __init__(self, rules: addresses.Rules, deadline: Deadline) -> None:
        self._rules = rules
        self._deadline = deadline
        self._inner = httpcore.SyncBackend()

    def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[httpcore.SOCKET_OPTION] | None = None,
    ) -> httpcore.NetworkStream:
        """Connect to the first allowed address that responds.

        The remaining time is split among the addresses, so an unresponsive one cannot use it all. Raises EgressDenied,
        HostNotResolved or an httpcore error.
        """
        failure: Exception | None = None
        allowed = self._resolve_allowed(host, port)
        for addresses_left, address in zip(range(len(allowed), 0, -1), allowed, strict=True):
            connect_timeout = self._deadline.remaining(httpcore.ConnectTimeout) / addresses_left
            try:
                stream = self._inner.connect_tcp(address, port, connect_timeout, local_address, socket_options or ())
            except (httpcore.ConnectError, httpcore.ConnectTimeout) as error:
                failure = error
                continue
            return DeadlineStream(stream, self._deadline)
        raise failure or HostNotResolved(f"{host} leads to no address")

    def _resolve_allowed(self, host: str, port: int) -> list[str]:
        found = resolve_host(host, port, self._deadline.remaining(httpcore.ConnectTimeout))
        refusals = [(address, addresses.get_denial_reason(address, self._rules)) for address in found]
        allowed = [address for address, reason in refusals if reason is None]
        if found and not allowed:
            raise EgressDenied("; ".join(reason for _, reason in refusals if reason is not None))
        return allowed

    def sleep(self, seconds: float) -> None:
        """Do nothing, since connections are not retried."""


class DeadlineStream(httpcore.NetworkStream):
    """Stream that applies the request's deadline to all I/O, so that a trickled response cannot extend it."""

    def __init__(self, inner: httpcore.NetworkStream, deadline: Deadline) -> None:
        self._inner = inner
        self._deadline = deadline

    def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        return self._inner.read(max_bytes, self._deadline.remaining(httpcore.ReadTimeout))

    def write(self, buffer: bytes, timeout: float | None = None) -> None:
        """Write the buffer in chunks, checking the deadline before each."""
        for start in range(0, len(buffer), 65_536):
            self._inner.write(buffer[start : start + 65_536], self._deadline.remaining(httpcore.WriteTimeout))

    def close(self) -> None:
        """Close the connection."""
        self._inner.close()

    def start_tls(
        self, ssl_context: ssl.SSLContext, server_hostname: str | None = None, timeout: float | None = None
    ) -> httpcore.NetworkStream:
        """Perform the TLS handshake for the original host name within the deadline."""
        left = self._deadline.remaining(httpcore.ConnectTimeout)
        return DeadlineStream(self._inner.start_tls(ssl_context, server_hostname, left), self._deadline)

    def get_extra_info(self, info: str) -> Any:
        return self._inner.get_extra_info(info)


def resolve_host(host: str, port: int, seconds: float) -> list[str]:
    """Resolve a host name to unique addresses in resolver order. Raises HostNotResolved or ConnectTimeout.

    `getaddrinfo` has no timeout, so it runs in a daemon thread that is abandoned if it hangs.
    """
    found: list[str] = []
    failed: list[OSError | UnicodeError] = []

    def resolve() -> None:
        try:
            for _, _, _, _, sockaddr in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM):
                found.append(str(sockaddr[0]))
        except (OSError, UnicodeError) as error:
            failed.append(error)

    resolver = threading.Thread(target=resolve, name="look-up", daemon=True)
    resolver.start()
    resolver.join(seconds)
    if resolver.is_alive():
        raise httpcore.ConnectTimeout(f"the look-up of {host} takes too long")
    if failed:
        raise HostNotResolved(f"{host}: {failed[0]}")
    return list(dict.fromkeys(found))
