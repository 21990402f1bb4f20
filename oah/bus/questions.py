"""Publish a caller's questions about the progress of its requests.

A question skips the outbox, because it is worthless once its asker has stopped waiting. The asker repeats it instead.
"""

from collections import deque
from contextlib import suppress
from datetime import timedelta

from oah.bus.brokers.transport import BusTransport
from oah.bus.pacing import WAITING
from oah.core.model.messaging.bus import BATCH_SIZE, REQUEST_STREAM
from oah.errors import OahError


class ProgressQuestions:
    """Collects questions from any thread. The work loop publishes them."""

    def __init__(self) -> None:
        self._frames: deque[bytes] = deque(maxlen=BATCH_SIZE)
        self._last_entry = ("", 0)

    def add(self, frame: bytes) -> None:
        """Queue a signed question."""
        self._frames.append(frame)

    def publish(self, transport: BusTransport) -> timedelta:
        """Publish the queued questions, unless no relay has read the last ones. They must not fill the stream."""
        if self._frames:
            with suppress(OahError):
                state, (generation, position) = transport.inspect(REQUEST_STREAM), self._last_entry
                if not (state.full or (state.generation == generation and state.is_unread(position))):
                    entry = b"\n".join(self._frames.popleft() for _ in range(len(self._frames)))
                    self._last_entry = (state.generation, transport.publish(REQUEST_STREAM, state.generation, entry))
        return WAITING
