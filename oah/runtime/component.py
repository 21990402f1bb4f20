"""The lifecycle shared by all long-running components.

`start` launches a component, which sets `started` once it is ready. `stop` requests shutdown and `join` waits for it. A
component that fails stores the error in `failure` and runs its exit callbacks. It also sets `started`, so callers never
hang on a failed start.
"""

import logging
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from datetime import timedelta
from typing import Protocol

from oah.errors import Broken

log = logging.getLogger(__name__)


class Component(Protocol):
    """A long-running task that a `ComponentGroup` starts and stops."""

    @property
    def name(self) -> str: ...

    @property
    def started(self) -> threading.Event:
        """Event set once the component is ready or has exited."""

    @property
    def failure(self) -> BaseException | None:
        """The error that ended the component, or None while it runs and after a clean stop."""

    def start(self) -> None:
        """Start the component without blocking. Raises Broken if called twice."""

    def stop(self, grace: timedelta) -> None:
        """Request shutdown within `grace`, without blocking. Call again to shorten the grace period."""

    def join(self, timeout: timedelta | None = None) -> bool:
        """Wait for the component to exit. Return False on timeout."""

    def add_exit_callback(self, on_end: Callable[[Component], None]) -> None:
        """Register a callback to run once in the component's thread on exit, or immediately if it has exited."""


class ThreadComponent(ABC):
    """A component backed by one thread. Subclasses implement `run`, which must return soon after `stopping` is set."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._started = threading.Event()
        self._failure: BaseException | None = None
        self._exit_callbacks: list[Callable[[Component], None]] = []
        self._ended = False
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self.stopping = threading.Event()
        self.grace = timedelta(0)

    @property
    def name(self) -> str:
        """The name of the component and its thread."""
        return self._name

    @property
    def started(self) -> threading.Event:
        """Event set by `mark_started` or when the thread exits."""
        return self._started

    @property
    def failure(self) -> BaseException | None:
        """The exception raised by `run`, if any."""
        return self._failure

    @abstractmethod
    def run(self) -> None:
        """Do the component's work in its thread. Call `mark_started` once it is ready."""

    def mark_started(self) -> None:
        """Signal that the component is ready."""
        self._started.set()

    def interrupt(self) -> None:  # noqa: B027 (an empty default: most have nothing but `stopping` to wait for)
        """Unblock `run` if it waits on anything other than `stopping`. Called by `stop` from any thread."""

    def start(self) -> None:
        """Start the thread, which exits immediately if already stopped. Raises Broken if called twice."""
        with self._lock:
            if self._thread is not None:
                raise Broken(f"component {self._name} was started twice")
            self._thread = threading.Thread(target=self._thread_main, name=self._name, daemon=True)
        self._thread.start()

    def stop(self, grace: timedelta) -> None:
        """Set `stopping` and interrupt the wait."""
        self.grace = grace
        self.stopping.set()
        self.interrupt()

    def join(self, timeout: timedelta | None = None) -> bool:
        """Wait for the thread; a component that was never started counts as ended."""
        if self._thread is None:
            return True
        self._thread.join(None if timeout is None else max(0.0, timeout.total_seconds()))
        return not self._thread.is_alive()

    def add_exit_callback(self, on_end: Callable[[Component], None]) -> None:
        """Register an exit callback, or call it now if the thread has exited."""
        with self._lock:
            if not self._ended:
                self._exit_callbacks.append(on_end)
                return
        on_end(self)

    def _log_failure(self, error: BaseException) -> None:
        log.critical("component failed", extra={"component": self._name}, exc_info=error)

    def _thread_main(self) -> None:
        try:
            if not self.stopping.is_set():
                self.run()
        except BaseException as error:  # noqa: BLE001 - the group must see any failure of this thread
            self._failure = error
            self._log_failure(error)
        finally:
            with self._lock:
                self._ended = True
                callbacks, self._exit_callbacks = self._exit_callbacks, []
            for on_end in callbacks:
                on_end(self)
            # Set this last, so that the exit callbacks have run before a waiter wakes.
            self._started.set()
