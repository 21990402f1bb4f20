"""A bounded buffer of recent terminal output, addressed by byte offset.

Offsets count from when the terminal was opened. Each reader tracks its own offset, so readers never block the writer. A
reader that falls behind the buffer must restart from a snapshot.
"""

RING_BUFFER_BYTES = 256 * 1024
"""Bytes retained after trimming. The buffer grows to twice this size between trims."""


class RingBuffer:
    """Buffer of the most recent output bytes. Not thread-safe; the owner must lock it."""

    def __init__(self, *, keep: int = RING_BUFFER_BYTES, start: int = 0) -> None:
        self._keep = keep
        self._buffer = bytearray()
        self._start = start

    @property
    def start(self) -> int:
        """Offset of the oldest retained byte."""
        return self._start

    @property
    def end(self) -> int:
        """Offset that the next byte will have."""
        return self._start + len(self._buffer)

    def append(self, data: bytes) -> None:
        """Append output, discarding the oldest bytes if the buffer is full."""
        self._buffer += data
        if len(self._buffer) > 2 * self._keep:
            excess = len(self._buffer) - self._keep
            del self._buffer[:excess]
            self._start += excess

    def read(self, offset: int, limit: int) -> bytes | None:
        """Read up to `limit` bytes from `offset`. Returns empty bytes at the end and None if out of range."""
        if not self._start <= offset <= self.end:
            return None
        at = offset - self._start
        return bytes(self._buffer[at : at + limit])

    def write_at(self, offset: int, data: bytes) -> bool:
        """Write bytes at a known offset, skipping any that are already buffered.

        If they are not contiguous with the buffer, they replace its contents and False is returned.
        """
        if offset > self.end or offset + len(data) < self._start:
            self.restart(offset)
            self._buffer += data
            return False
        if (new := data[self.end - offset :] if offset < self.end else data) and offset + len(data) > self.end:
            self.append(new)
        return True

    def restart(self, offset: int) -> None:
        """Clear the buffer and set the offset of the next byte."""
        self._buffer = bytearray()
        self._start = offset
