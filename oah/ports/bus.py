"""Define the broker interface of the event bus.

A stream is a bounded log. Readers always start at its oldest entry and remove a prefix once they have stored it. Every
reader therefore sees the same order, and a reader that dies holds nothing that another one must reclaim.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta
from typing import NamedTuple, Protocol

MAX_READ_ENTRIES = 16


class StreamLimits(NamedTuple):
    """The size at which a stream refuses new entries."""

    entries: int = 10_000
    size_bytes: int = 64 * 1024 * 1024


DEFAULT_STREAM_LIMITS = StreamLimits()


class StreamState(NamedTuple):
    """`generation` changes whenever the stream may have lost data. Entries up to position `consumed` were read."""

    generation: str
    consumed: int
    full: bool


class StreamEntry(NamedTuple):
    """One broker message. `receipt` is opaque data that the transport needs to acknowledge it."""

    stream: str
    position: int
    data: bytes
    receipt: str


class BusTransport(Protocol):
    """A thread-safe connection to a broker.

    Methods do not retry. A failure raises an `OahError` with the flag `retryable`, and the caller may try again.
    """

    def inspect(self, stream: str) -> StreamState:
        """Return the state of a stream. Create the stream if it does not exist."""

    def publish(self, stream: str, generation: str, data: bytes) -> int:
        """Append an entry and return its position. Fails if the stream is full or has another generation."""

    def read(self, streams: Sequence[str], timeout: timedelta) -> list[StreamEntry]:
        """Return the oldest entries of each stream without removing them, waiting if there are none."""

    def acknowledge(self, entry: StreamEntry) -> None:
        """Remove this entry and all earlier ones. Does nothing if the entry is already gone."""

    def interrupt(self) -> None:
        """Make the current and all later reads return immediately."""

    def close(self) -> None:
        """Close all connections."""
