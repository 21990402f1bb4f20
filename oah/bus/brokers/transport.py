"""Define the broker interface of the event bus.

A stream is a bounded log. Readers always start at its oldest entry and remove a prefix once they have stored it. Every
reader therefore sees the same order, and a reader that dies holds nothing that another one must reclaim.

A broker may instead lease the oldest entries to one reader at a time, and report neither reads nor losses. Its receipt
then finishes a message, and the caller's repeats recover a lost one.
"""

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
    """The state of one stream on the broker.

    `generation` changes whenever the stream may have lost data. Entries up to position `consumed` were read.

    `consumed` is None if the broker does not report reads. Positions then identify entries without ordering them.
    """

    generation: str
    consumed: int | None
    full: bool

    def is_unread(self, position: int) -> bool:
        """Return whether an entry of this generation is known to be still waiting."""
        return self.consumed is not None and self.consumed < position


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

    def setup_commands(self, stream: str) -> list[str]:
        """Return the commands with which an operator creates a stream, without connecting. Most brokers need none."""

    def check_setup(self, stream: str) -> None:
        """Raise an error if an operator still has to run the stream's `setup_commands`."""

    def inspect(self, stream: str) -> StreamState:
        """Return the state of a stream. Create the stream if it does not exist and needs no setup."""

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
