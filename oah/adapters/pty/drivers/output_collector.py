"""Collect a turn's output as its result, as progress events and, if it is too large for the run's row, as a blob."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

from oah.core.dialogue.terminal.text import BoundedOutput, StreamCleaner, strip_escapes
from oah.errors import OahError
from oah.ports.agent import MAX_RESULT_BYTES
from oah.ports.blobs import Blobs

PROGRESS_SECONDS = 0.25
PROGRESS_CHARACTERS = 1024 * 1024
"""Limit on a turn's total progress text. Progress events are sent at most four times per second."""
SPOOL_CHARACTERS = 64 * 1024 * 1024
_SPOOL_CHUNK = 262144

_log = logging.getLogger(__name__)


class OutputCollector:
    """Collect the output of one turn. Used only by the slot thread."""

    def __init__(
        self, on_output: Callable[[str], None], blobs: Blobs, key: str, *, heard: Callable[[str], None]
    ) -> None:
        self._on_output = on_output
        self._on_text = heard
        self._blobs = blobs
        self._key = key
        self._result = BoundedOutput(MAX_RESULT_BYTES)
        self._live = StreamCleaner()
        self._pending_progress: list[str] = []
        self._progress_characters = 0
        self._published_at = 0.0
        self._spool: list[str] = []
        self._spooled = 0
        self._buffered_characters = 0
        self._spooling = False

    def write(self, text: str) -> None:
        """Add decoded output to both the result and the progress stream."""
        self._on_text(text)
        self.append_result(text)
        self.append_progress(self._live.feed(text))

    def append_result(self, text: str) -> None:
        """Append text to the result, spooling to a blob once it exceeds the inline limit."""
        if not self._spooling and self._result.characters + len(text) > MAX_RESULT_BYTES:
            self._spooling = True
            self._append_to_spool(self._result.text())
        self._result.feed(text)
        if self._spooling and self._spooled < SPOOL_CHARACTERS:
            self._append_to_spool(strip_escapes(text))

    def append_progress(self, text: str) -> None:
        """Queue human-readable progress text, up to the turn's limit."""
        shown = text[: PROGRESS_CHARACTERS - self._progress_characters]
        self._progress_characters += len(shown)
        self._pending_progress.append(shown)
        self.tick()

    def set_progress_callback(self, on_output: Callable[[str], None]) -> None:
        """Replace the callback that receives progress text."""
        self._on_output = on_output

    def flush(self) -> None:
        """Do nothing. pexpect requires this method."""

    def tick(self) -> None:
        """Publish queued progress text if the interval has elapsed."""
        if self._pending_progress and time.monotonic() - self._published_at >= PROGRESS_SECONDS:
            self._publish_progress()

    def _publish_progress(self) -> None:
        text, self._pending_progress = "".join(self._pending_progress), []
        self._published_at = time.monotonic()
        if text:
            self._on_output(text)

    def finish(self) -> tuple[str, str | None]:
        """Flush all output and return the result text with the overflow blob's key, if there is one."""
        self._publish_progress()
        if self._spooling:
            self._flush_spool()
        return self._result.text(), self._key if self._spooling and self._spooled else None

    def _append_to_spool(self, text: str) -> None:
        self._spool.append(text)
        self._buffered_characters += len(text)
        if self._buffered_characters >= _SPOOL_CHUNK:
            self._flush_spool()

    def _flush_spool(self) -> None:
        data, self._spool, self._buffered_characters = "".join(self._spool), [], 0
        try:
            self._blobs.append(self._key, data.encode(errors="replace"))
            self._spooled += len(data)
        except OahError as error:
            _log.warning("the rest of a long answer is lost: %s", error)
            self._spooled = max(self._spooled, SPOOL_CHARACTERS) if self._spooled else 0
