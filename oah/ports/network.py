"""Interfaces for running a session's program in a private network, from which it can reach only allowed hosts."""

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol


class Gate(Protocol):
    """Allows or refuses the outbound connections of one session's private network. Its methods do not block."""

    @property
    def session_id(self) -> str: ...

    def allows(self, host: str, port: int) -> bool:
        """Return whether the program may connect to a host, given in its normal form."""

    def record_refusal(self, host: str, port: int, reason: str) -> None:
        """Report a refused connection to the session's user."""


class PrivateNetwork(Protocol):
    """Describes the network in which a program starts."""

    @property
    def ports(self) -> Sequence[int]:
        """The loopback ports inside the network. The first is the proxy's, and the others lead to the worker's host."""

    @property
    def env(self) -> Mapping[str, str]:
        """The environment variables that make programs connect through the worker's proxy."""

    def serve(self, listeners: Sequence[int]) -> Callable[[], None]:
        """Take ownership of the listening socket of each of the `ports`, and serve its connections.

        Returns a function that closes the sockets. Neither this method nor that function blocks.
        """
