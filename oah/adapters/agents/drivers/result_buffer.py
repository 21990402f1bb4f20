"""Hold a turn's result in bounded memory, and store it as a blob if it is too large for the run's row."""

import logging
from contextlib import suppress
from dataclasses import dataclass

from oah.core.dialogue.terminal.text import format_gap, truncate_middle
from oah.errors import OahError
from oah.ports.agent import MAX_RESULT_BYTES
from oah.ports.blobs import Blobs

MAX_BLOB_BYTES = 64 * 1024 * 1024
"""Once the blob has this size, only a gap notice and the last `MAX_RESULT_BYTES` are added."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class CollectedOutput:
    """A turn's result.

    Attributes:
        blob: Key of the full output. Set whenever `text` is shortened, even if the blob could not be stored.
        cut: Whether some output is in neither `text` nor the blob.
    """

    text: str
    blob: str | None = None
    cut: bool = False


class ResultBuffer:
    """Keeps the head and tail of a result in memory and uploads the rest as it arrives."""

    def __init__(
        self, blobs: Blobs, key: str, *, inline_bytes: int = MAX_RESULT_BYTES, blob_bytes: int = MAX_BLOB_BYTES
    ) -> None:
        self._blobs = blobs
        self._key = key
        self._inline_bytes = inline_bytes
        self._blob_bytes = blob_bytes
        self._head = bytearray()
        self._unstored = bytearray()
        """The end of the result, which has not been uploaded yet."""
        self._stored = 0
        self._skipped = 0
        self._failed = False

    def append(self, text: str) -> None:
        """Add text. Blocks during an upload, which slows the agent down instead of losing its output."""
        data = text.encode(errors="replace")
        self._head += data[: self._inline_bytes - len(self._head)]
        self._unstored += data
        if len(self._unstored) < 2 * self._inline_bytes:
            return
        end = len(self._unstored) - self._inline_bytes
        while self._unstored[end] & 0xC0 == 0x80:  # do not split a UTF-8 character
            end -= 1
        if self._failed or self._stored >= self._blob_bytes or not self._upload(bytes(self._unstored[:end])):
            self._skipped += end
        del self._unstored[:end]

    def finish(self) -> CollectedOutput:
        """Upload the rest and return the result. A blob whose gap cannot be marked is deleted."""
        before_tail = self._stored + self._skipped
        if before_tail + len(self._unstored) <= self._inline_bytes:
            return CollectedOutput(self._unstored.decode())
        head = self._head[:before_tail].decode(errors="ignore")
        dropped = before_tail - len(head.encode())
        text = truncate_middle(head, self._unstored.decode(), dropped=dropped, limit=self._inline_bytes)
        gap = format_gap(self._skipped).encode() if self._skipped else b""
        if not self._upload(gap + self._unstored):
            with suppress(OahError):
                self._blobs.delete(self._key)
        return CollectedOutput(text, self._key, cut=self._failed or self._skipped > 0)

    def _upload(self, data: bytes) -> bool:
        write = self._blobs.append if self._stored else self._blobs.put
        try:
            write(self._key, data)
        except OahError as error:
            _log.warning("cannot store output %s: %s", self._key, error)
            self._failed = True
            return False
        self._stored += len(data)
        return True
