"""Interface of the worker's HTTP proxy, which adds API keys to agents' requests and meters the responses.

An agent has only a *placeholder*, a dummy value that the proxy replaces with the real key.

The proxy moves bytes. Every decision comes from a `Ticket`, whose methods may block unless they say otherwise.
"""

from collections.abc import Callable, Mapping, Sequence, Set
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Protocol

from oah.core.model.providers.provider_error import ProviderFailure
from oah.core.model.providers.usage import Usage
from oah.ports.network import Gate

PLACEHOLDER_PATTERN = r"oah-[0-9a-f]{32}-0{20}"
"""Matches the placeholder that an agent gets in place of a key.

Its end is constant, because some programs record the last 20 characters of a key that the user has approved.
"""


def format_placeholder(nonce: str) -> str:
    """Build a placeholder from 32 random hexadecimal digits."""
    return f"oah-{nonce}-{'0' * 20}"


@dataclass(frozen=True, slots=True)
class Forward:
    """Send the request to `origin`, replacing each placeholder with the real API key that `keys` maps it to.

    With an `idempotency_key`, the request is repeated while the origin is unavailable or has no result yet.
    """

    origin: str
    keys: Mapping[str, str] = field(repr=False)
    idempotency_key: str | None = None


@dataclass(frozen=True, slots=True)
class Postpone:
    """Delay the request, and call `Ticket.admit` again after `wait`."""

    wait: timedelta


@dataclass(frozen=True, slots=True)
class Refuse:
    """Answer the request with an error that the program should not retry."""

    status: int
    code: str
    message: str


class Ticket(Protocol):
    """Decides whether the proxy forwards, delays or refuses one request of a session, and records its usage."""

    @property
    def session_id(self) -> str: ...

    @property
    def is_model(self) -> bool:
        """Whether the request has the key of the agent's model provider."""

    def admit(self, model: str) -> Forward | Postpone | Refuse:
        """Decide what happens to the request now. Called before each time that it is sent."""

    def throttle_key(self, wait: timedelta, message: str) -> None:
        """Make all workers delay the requests with this request's API key and model for `wait`, after a rate limit.

        `message` is the provider's explanation of the limit.
        """

    def record_latency(self, seconds: float) -> None:
        """Record the time until a response's headers arrived. Does not block."""

    def record_outcome(self, failure: ProviderFailure | None) -> None:
        """Record how a response ended. Does not block."""

    def report(self, usage: Usage, model: str) -> None:
        """Record the response's total usage so far, replacing any earlier report. Does not block."""

    def report_uncounted(self) -> None:
        """Record that a complete response has stated no usage. Does not block."""

    def save(self) -> bool:
        """Store the reported usage. Return False to be called again later."""

    def close(self) -> None:
        """End the request. Does not block."""


type TicketOffice = Callable[[Set[str]], Ticket | None]
"""Returns a ticket for a request with these placeholders, or None if they are not valid. Does not block."""


class Proxy(Protocol):
    """A running proxy."""

    @property
    def url(self) -> str:
        """The address on the loopback interface."""

    def adopt(self, listeners: Sequence[int], gate: Gate) -> Callable[[], None]:
        """Serve a private network. See `PrivateNetwork.serve`."""

    def stop(self) -> None:
        """Close the port and all connections."""
