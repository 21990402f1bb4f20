"""Share a fixed amount of memory between the request bodies of all senders.

A body is charged for the bytes that have arrived, so declaring a large one takes nothing. A sender may hold only as
much as remains free, which always leaves room for the next sender. Only the event loop uses these objects.
"""

from collections import Counter
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass, field

from oah.errors import Unavailable
from oah.ports.clock import Clock

SLOW_SECONDS = 10
"""A body that is still arriving after this long is dropped when another needs its memory."""
_SMALL_BYTES = 256 * 1024
"""Such a charge may exceed its sender's share, so that uploads do not block that sender's ordinary requests."""
_JSON_COPIES = 5
_JSON_VALUE_BYTES = 150
"""The approximate size of a parsed and validated value, which may take only two bytes of the body."""
_LARGEST_SHARE = 0.4
"""Limits the charge for one body. Any body then fits when the API is idle, but no two of the largest fit together."""


@dataclass(eq=False, slots=True)
class BodyBuffer:
    """One request's body and the bytes that it is charged for."""

    sender: str
    opened_at: float
    data: bytearray = field(default_factory=bytearray)
    charge: int = 0


class BodyBuffers:
    """The bodies of the requests in progress. `append` and `finish` raise `Unavailable` if there is no room."""

    def __init__(self, clock: Clock, *, capacity_bytes: int) -> None:
        self._clock = clock
        self._largest_charge = int(capacity_bytes * _LARGEST_SHARE)
        self._free = capacity_bytes
        self._held: Counter[str] = Counter()
        self._arriving: dict[BodyBuffer, None] = {}
        """An ordered set, with the oldest first."""

    @contextmanager
    def open(self, sender: str) -> Generator[BodyBuffer]:
        """Provide an empty buffer, and release its charge afterwards."""
        buffer = BodyBuffer(sender, self._clock.monotonic())
        self._arriving[buffer] = None
        try:
            yield buffer
        finally:
            self._release(buffer)

    def append(self, buffer: BodyBuffer, chunk: bytes) -> None:
        """Add the next part of a body."""
        if buffer not in self._arriving:
            raise Unavailable("the request body arrived too slowly while the API was busy", hint="send it again")
        self._reserve(buffer, len(chunk))
        buffer.data += chunk

    def finish(self, buffer: BodyBuffer, *, is_json: bool) -> bytes:
        """Return a complete body, and reserve the memory for parsing it."""
        if is_json:
            charge = min(_estimate_parsed_bytes(buffer.data), self._largest_charge)
            self._reserve(buffer, charge - buffer.charge)
        del self._arriving[buffer]
        body = bytes(buffer.data)
        buffer.data.clear()
        return body

    def _reserve(self, buffer: BodyBuffer, size: int) -> None:
        while size and not self._has_room(buffer, size):
            oldest = next((other for other in self._arriving if other is not buffer), None)
            if oldest is None or self._clock.monotonic() - oldest.opened_at < SLOW_SECONDS:
                raise Unavailable("the API's buffers for request bodies are full", hint="send the request again")
            self._release(oldest)
        self._charge(buffer, size)

    def _has_room(self, buffer: BodyBuffer, size: int) -> bool:
        share = self._free - size
        if buffer.charge + size <= _SMALL_BYTES:
            share *= 4
        return self._held[buffer.sender] + size <= share

    def _charge(self, buffer: BodyBuffer, size: int) -> None:
        buffer.charge += size
        self._free -= size
        self._held[buffer.sender] += size
        if not self._held[buffer.sender]:
            del self._held[buffer.sender]

    def _release(self, buffer: BodyBuffer) -> None:
        self._arriving.pop(buffer, None)
        self._charge(buffer, -buffer.charge)
        buffer.data.clear()


def _estimate_parsed_bytes(document: bytearray) -> int:
    values = sum(document.count(mark) for mark in b"[{:,")
    return _JSON_COPIES * len(document) + _JSON_VALUE_BYTES * values
