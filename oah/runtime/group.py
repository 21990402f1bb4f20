"""Start components in order and stop them in reverse. The first failure stops the whole group.

Each component starts only after the previous one is ready, so list dependencies first.
"""

import logging
import threading
from collections.abc import Sequence
from datetime import timedelta

from oah.errors import Broken, Unavailable
from oah.ports.clock import Clock
from oah.runtime.component import Component

log = logging.getLogger(__name__)

CLEANUP_TIMEOUT = timedelta(seconds=20)
"""Cleanup time allowed beyond the grace period, even if a store is unavailable. Supervisors wait for grace + 30 s."""


class ComponentGroup:
    """The components of one process.

    Call `start`, `wait` and `stop` from the main thread. `request_stop` and `force_stop` are thread-safe.
    """

    def __init__(
        self, components: Sequence[Component], *, clock: Clock, start_timeout: timedelta = timedelta(seconds=30)
    ) -> None:
        self._components = tuple(components)
        self._clock = clock
        self._start_timeout = start_timeout
        self._started_components: list[Component] = []
        self._ended = threading.Event()
        self._forced = threading.Event()
        self._lock = threading.Lock()
        self._first_failed: Component | None = None
        self._stopping = False

    @property
    def failure(self) -> BaseException | None:
        """The error of the component that failed first."""
        return self._first_failed.failure if self._first_failed is not None else None

    @property
    def failed_component(self) -> str | None:
        """The name of the first component that failed or exited unexpectedly."""
        return self._first_failed.name if self._first_failed is not None else None

    def start(self) -> None:
        """Start all components. If one fails, stop the others and raise its error.

        Raises Unavailable `start_timeout` if a component is not ready in time.
        """
        try:
            for component in self._components:
                self._start_component(component)
                if self._ended.is_set():
                    break
            self.raise_failure()
        except BaseException:
            self.stop(timedelta(0))
            raise

    def _start_component(self, component: Component) -> None:
        self._started_components.append(component)
        component.add_exit_callback(self._on_end)
        component.start()
        if not component.started.wait(self._start_timeout.total_seconds()):
            raise Unavailable(f"{component.name} did not start in time", code="start_timeout")

    def request_stop(self) -> None:
        """Make `wait` return. Thread-safe."""
        self._ended.set()

    def force_stop(self) -> None:
        """Request a stop with no grace period, cutting short any shutdown in progress. Thread-safe."""
        self._forced.set()
        self._ended.set()
        if self._stopping:
            for component in reversed(self._started_components):
                component.stop(timedelta(0))

    def wait(self, timeout: timedelta | None = None) -> bool:
        """Block until a stop is requested or a component exits. Return False on timeout."""
        return self._ended.wait(None if timeout is None else timeout.total_seconds())

    def stop(self, grace: timedelta, *, settle: timedelta = CLEANUP_TIMEOUT) -> list[str]:
        """Stop the components in reverse order, and return the names of any that did not exit.

        They share one grace period, and each gets an additional cleanup timeout. Idempotent.
        """
        with self._lock:
            self._stopping = True
        self._ended.set()
        deadline = self._clock.monotonic() + grace.total_seconds()
        still_running = []
        for component in reversed(self._started_components):
            remaining = timedelta(seconds=max(0.0, deadline - self._clock.monotonic()))
            if self._forced.is_set():
                remaining = timedelta(0)
            component.stop(remaining)
            if not component.join(remaining + settle):
                log.error("component did not stop in time", extra={"component": component.name})
                still_running.append(component.name)
        return still_running

    def raise_failure(self) -> None:
        """Raise the first component failure, if any. An unexpected exit without an error raises Broken."""
        if self._first_failed is None:
            return
        if self._first_failed.failure is not None:
            raise self._first_failed.failure
        raise Broken(f"component {self._first_failed.name} exited unexpectedly")

    def _on_end(self, component: Component) -> None:
        with self._lock:
            if self._stopping and component.failure is None:
                return
            if self._first_failed is None:
                self._first_failed = component
        self._ended.set()
