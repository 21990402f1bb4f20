"""Handle SIGTERM and SIGINT: the first drains, the second forces a stop, and later ones are ignored.

A Python signal handler runs in the main thread, which may be holding a lock that shutdown needs. It does not run at all
if the main thread is blocked on a lock and another thread received the signal. Callbacks therefore run in a dedicated
thread, which reads the wakeup pipe written by the interpreter's C handler.
"""

import logging
import os
import signal
import threading
from collections.abc import Callable
from types import FrameType, TracebackType
from typing import Any, Self

from oah.errors import Broken

log = logging.getLogger(__name__)

SHUTDOWN_SIGNALS = (signal.SIGTERM, signal.SIGINT)


class ShutdownSignals:
    """Context manager that calls `drain` on the first signal and `now` on the second, in a dedicated thread."""

    def __init__(self, *, drain: Callable[[], None], now: Callable[[], None]) -> None:
        self._callbacks = (("drain", drain), ("now", now))
        self._previous_handlers: dict[signal.Signals, Any] = {}
        self._read_fd = self._write_fd = self._previous_wakeup_fd = -1
        self._thread: threading.Thread | None = None

    def __enter__(self) -> Self:
        """Install the handlers. Raises Broken outside the main thread, where Python does not allow it."""
        if threading.current_thread() is not threading.main_thread():
            raise Broken("signals can only be watched from the main thread")
        self._read_fd, self._write_fd = os.pipe()
        os.set_blocking(self._write_fd, False)  # a full pipe already holds thousands of signals
        self._previous_wakeup_fd = signal.set_wakeup_fd(self._write_fd, warn_on_full_buffer=False)
        self._thread = threading.Thread(target=self._dispatch_signals, name="signals", daemon=True)
        self._thread.start()
        for signum in SHUTDOWN_SIGNALS:
            self._previous_handlers[signum] = signal.signal(signum, _noop_handler)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Restore the previous handlers and stop the thread."""
        for signum, handler in self._previous_handlers.items():
            signal.signal(signum, handler)
        self._previous_handlers.clear()
        signal.set_wakeup_fd(self._previous_wakeup_fd)
        os.close(self._write_fd)
        if self._thread is not None and self._thread is not threading.current_thread():
            self._thread.join()
        os.close(self._read_fd)

    def _dispatch_signals(self) -> None:
        for name, callback in self._callbacks:
            signum = self._read_signal()
            if signum is None:
                return
            log.info("signal", extra={"signal": signal.Signals(signum).name, "answer": name})
            callback()
        while os.read(self._read_fd, 64):
            pass

    def _read_signal(self) -> int | None:
        """Return the next shutdown signal from the pipe, skipping other signals. Return None at EOF."""
        while data := os.read(self._read_fd, 1):
            if data[0] in SHUTDOWN_SIGNALS:
                return data[0]
        return None


def _noop_handler(number: int, frame: FrameType | None) -> None:
    """Do nothing. Registering a Python handler installs the C handler that writes to the wakeup pipe."""
