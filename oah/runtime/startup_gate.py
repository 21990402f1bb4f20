"""Delay the start of components until a preparation step succeeds.

If the database is unavailable at startup, the process stays alive, reports that it is not ready and retries with
backoff instead of crash-looping.
"""

import logging
from collections.abc import Callable, Sequence
from datetime import timedelta

from oah.errors import OahError, RequestError
from oah.ports.clock import Clock
from oah.runtime.component import Component, ThreadComponent
from oah.runtime.group import ComponentGroup
from oah.runtime.loop import STORE_BACKOFF

log = logging.getLogger(__name__)


class StartupGate(ThreadComponent):
    """Retries `prepare` while it raises retryable errors, then runs `components()` as a group."""

    def __init__(
        self,
        name: str,
        prepare: Callable[[], None],
        components: Callable[[], Sequence[Component]],
        *,
        clock: Clock,
    ) -> None:
        super().__init__(name)
        self._prepare = prepare
        self._components = components
        self._clock = clock
        self._group: ComponentGroup | None = None
        self.prepared = False
        """Whether all gated components are running."""

    def interrupt(self) -> None:
        """Request that the group stop, forcing it if there is no grace period."""
        group = self._group
        if group is None:
            return
        if self.grace > timedelta(0):
            group.request_stop()
        else:
            group.force_stop()

    def run(self) -> None:
        """Prepare, then run the components until stopped. Re-raises a component's failure."""
        self.mark_started()
        if not self._prepare_with_retry():
            return
        self._group = ComponentGroup(self._components(), clock=self._clock)
        if self.stopping.is_set():
            return
        self._group.start()
        self.prepared = True
        self._group.wait()
        self.prepared = False
        self._group.stop(self.grace)
        self._group.raise_failure()

    def _log_failure(self, error: BaseException) -> None:
        """Explain a refused preparation without a traceback, if the operator can correct it."""
        if self._group is None and isinstance(error, OahError) and (error.hint or isinstance(error, RequestError)):
            log.critical("cannot start: %s", error, extra={"code": error.code, "hint": error.hint or ""})
        else:
            super()._log_failure(error)

    def _prepare_with_retry(self) -> bool:
        delay = 0.2
        while not self.stopping.is_set():
            try:
                self._prepare()
            except OahError as error:
                if not error.retryable:
                    raise
                log.warning("not ready; retrying in %.1f s: %s", delay, error, extra={"hint": error.hint or ""})
                self.stopping.wait(delay)
                delay = STORE_BACKOFF.next_seconds(delay)
            else:
                return True
        return False
