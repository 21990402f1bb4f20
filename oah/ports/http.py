"""Interface for outbound HTTP requests, subject to the egress policy. Failures are returned as results."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from enum import StrEnum
from typing import Protocol


class HttpFault(StrEnum):
    """Reason that a request received no response."""

    INVALID = "invalid"
    """The URL is invalid or unsupported."""
    REFUSED = "refused"
    """The host resolves to an address that the egress policy forbids."""
    NAME = "name"
    """The host name could not be resolved."""
    CONNECT = "connect"
    """The connection or TLS verification failed."""
    TIMEOUT = "timeout"
    PROTOCOL = "protocol"
    """The connection broke or the response was not valid HTTP."""


@dataclass(frozen=True, slots=True)
class HttpRequest:
    """An outbound HTTP request.

    `timeout` covers everything from DNS lookup to the last byte read. `excerpt` is the number of response body bytes to
    read.
    """

    url: str
    body: bytes
    headers: Mapping[str, str] = field(default_factory=dict)
    method: str = "POST"
    timeout: timedelta = timedelta(seconds=10)
    excerpt: int = 2_048


@dataclass(frozen=True, slots=True)
class HttpResponse:
    """An HTTP response of any status. Redirects are not followed.

    `text` is the start of the body. `retry_after` is the wait that the Retry-After header states.
    """

    status: int
    text: str
    duration: timedelta
    retry_after: timedelta | None = None


@dataclass(frozen=True, slots=True)
class HttpFailure:
    """A request that received no response."""

    fault: HttpFault
    message: str
    duration: timedelta


class HttpSender(Protocol):
    """Thread-safe HTTP client that never raises for server or network failures."""

    def send(self, call: HttpRequest) -> HttpResponse | HttpFailure: ...
    def send_all(self, calls: Sequence[HttpRequest]) -> list[HttpResponse | HttpFailure]:
        """Send requests concurrently, wait for all of them and return the results in order."""
        ...
