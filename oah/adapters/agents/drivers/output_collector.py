"""Collect a turn's output as its result, as progress events and, if it is too large for the run's row, as a blob."""

import time
from collections.abc import Callable

from oah.adapters.agents.drivers.result_buffer import CollectedOutput, ResultBuffer
from oah.core.dialogue.terminal.live_output import LiveOutputLimiter
from oah.core.dialogue.terminal.text import LineCleaner, StreamCleaner
from oah.core.parsing.secret_mask import RUN_KEY_MASK, MaskedStream, SecretMask
from oah.ports.blobs import Blobs

PROGRESS_SECONDS = 0.25
"""Minimum interval between progress events."""


class OutputCollector:
    """Collect the output of one turn. Used only by the slot thread."""

    def __init__(
        self,
        on_output: Callable[[str], None],
        blobs: Blobs,
        key: str,
        *,
        on_text: Callable[[str], None],
        mask: SecretMask = RUN_KEY_MASK,
    ) -> None:
        self._on_output = on_output
        self._on_text = on_text
        self._result = ResultBuffer(blobs, key)
        self._mask = mask
        self._progress = MaskedStream(mask)
        self._lines = LineCleaner()
        self._live = StreamCleaner()
        self._limiter = LiveOutputLimiter()
        self._pending_progress: list[str] = []
        self._published_at = 0.0

    def write(self, text: str) -> None:
        """Clean terminal output, which the terminal has masked, and add it to the result and the progress stream."""
        self._on_text(text)
        self._result.append(self._lines.feed(text))
        self.append_progress(self._live.feed(text))

    def append_result(self, text: str) -> None:
        """Append complete text to the result."""
        self._result.append(self._mask.text(text))

    def append_progress(self, text: str) -> None:
        """Queue human-readable progress text, up to the turn's limit."""
        self._pending_progress.append(self._limiter.feed(text))
        self.tick()

    def set_progress_callback(self, on_output: Callable[[str], None]) -> None:
        """Replace the callback that receives progress text."""
        self._on_output = on_output

    def flush(self) -> None:
        """Do nothing. pexpect requires this method."""

    def limit_wait(self, seconds: float) -> float:
        """Shorten a wait for the program, so that it ends when queued progress text is due."""
        if not any(self._pending_progress):
            return seconds
        return min(seconds, max(self._published_at + PROGRESS_SECONDS - time.monotonic(), 0.0))

    def tick(self) -> None:
        """Publish queued progress text if the interval has elapsed."""
        if self._pending_progress and time.monotonic() - self._published_at >= PROGRESS_SECONDS:
            self.publish_progress()

    def publish_progress(self, *, final: bool = False) -> None:
        """Publish queued progress text now."""
        text, self._pending_progress = self._progress.feed_text("".join(self._pending_progress), final=final), []
        if text:
            self._published_at = time.monotonic()
            self._on_output(text)

    def finish(self) -> CollectedOutput:
        """Flush all output and return the result."""
        self._pending_progress.append(self._limiter.finish())
        self.publish_progress(final=True)
        self.append_result(self._lines.finish())
        return self._result.finish()
