"""Read a program's messages between its turns, when no slot thread does."""

import os
import select
import threading
from collections.abc import Callable
from contextlib import suppress

from oah.errors import AgentError


class IdleListener:
    """Calls `receive` in its own thread whenever the program has written. The thread sleeps otherwise."""

    def __init__(self, receive: Callable[[], None]) -> None:
        self.is_closed = False
        self._receive = receive
        self._lock = threading.Lock()
        self._running: tuple[threading.Thread, int] | None = None
        """The thread, and the descriptor that tells it to stop."""

    def start(self, find_descriptor: Callable[[], int]) -> None:
        """Listen to a pipe, unless the listener is running or closed."""
        with self._lock:
            if self._running is None and not self.is_closed:
                stop = os.eventfd(0)
                arguments = find_descriptor(), stop
                thread = threading.Thread(target=self._listen, args=arguments, name="idle-agent", daemon=True)
                thread.start()
                self._running = thread, stop

    def stop(self) -> None:
        """Stop listening, and wait for a call in progress. Idempotent, and safe in any other thread."""
        with self._lock:
            if self._running is not None:
                thread, stop = self._running
                os.eventfd_write(stop, 1)
                thread.join()
                os.close(stop)
                self._running = None

    def close(self) -> None:
        """Stop listening permanently. Call this before closing the pipe."""
        self.is_closed = True
        self.stop()

    def _listen(self, pipe: int, stop: int) -> None:
        poller = select.poll()
        poller.register(pipe, select.POLLIN)
        poller.register(stop, select.POLLIN)
        with suppress(AgentError):  # The next turn reports the broken connection.
            self._receive()  # The client may have buffered a message.
            while stop not in dict(poller.poll()):
                self._receive()
