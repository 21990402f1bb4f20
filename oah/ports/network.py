"""A network of its own for a session's program, from which only a host list can be reached."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol


class Gate(Protocol):
    """Decides about the connections that leave one private network. Its methods do not block."""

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
        """The loopback ports inside. The first is the proxy's, and the others lead to the worker's host."""

    @property
    def env(self) -> Mapping[str, str]:
        """The variables that send programs to the proxy."""

    def serve(self, listeners: Sequence[int]) -> Callable[[], None]:
        """Take over the descriptor of each port, and return a function that closes them. Neither blocks."""
