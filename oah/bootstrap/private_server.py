"""Assemble a private server: the API, the controller and the session worker in one process."""

import os
import threading
import time
from collections.abc import Callable
from datetime import timedelta

from oah.bootstrap.api import build_api_service
from oah.core.model.fleet.served_work import ServedWork
from oah.core.policy.providers.caller_keys import CallerKeys
from oah.errors import OahError, Unavailable
from oah.resources.process import open_resources
from oah.runtime.gc_tuning import freeze_gc, pause_gc
from oah.runtime.group import ComponentGroup
from oah.settings import Settings
from oah.worker.identity import is_ready
lazy from oah.bootstrap.session_worker import SessionWorker

_POLL = timedelta(milliseconds=10)
_START_SECONDS = 120
_UPKEEP_DELAY = timedelta(seconds=3)
"""If a server starts for a prompt, its optional duties wait for this long, so as not to slow it down."""


class EmbeddedServer:
    """Runs a private server's API, controller and worker in this process.

    The worker is built when it is first needed, because many commands only read the data.
    """

    def __init__(
        self, settings: Settings, name: str, *, find_caller_keys: Callable[[str], CallerKeys | None], has_prompt: bool
    ) -> None:
        self._name = name
        self._starting = threading.Lock()
        self._find_caller_keys = find_caller_keys
        own_settings = settings.model_copy(update={"embedded_workers": 0, "breaker_seconds": 0})
        self._resources = open_resources(own_settings, process="api")
        upkeep_delay = _UPKEEP_DELAY if has_prompt else timedelta(0)
        server, self._gate = build_api_service(self._resources, api_only=False, upkeep_delay=upkeep_delay)
        self._api = ComponentGroup([server, self._gate], clock=self._resources.clock)
        self._failure: OahError | None = None
        self._worker: ComponentGroup | None = None
        self._assign: Callable[[ServedWork], None] = lambda work: None

    def start(self) -> None:
        """Start the API and the controller, and wait until they are ready. Raises OahError."""
        self._api.start()
        self._wait(self._api, lambda: self._gate.prepared, "the API")
        freeze_gc()

    def start_worker(self) -> None:
        """Start the worker, unless it is running. Raises OahError."""
        with self._starting:
            if self._failure is not None:
                raise self._failure
            try:
                if self._worker is None:
                    self._start_worker()
            except OahError as error:
                self._failure = error
                raise

    def _start_worker(self) -> None:
        with pause_gc():
            worker = SessionWorker(
                self._resources,
                self._name,
                find_caller_keys=self._find_caller_keys,
                on_drain=self._api.request_stop,
                lends_path=False,  # It is the PATH of the first caller.
            )
            freeze_gc()
        self._assign = worker.assign
        self._worker = ComponentGroup(worker.components, clock=self._resources.clock)
        self._worker.start()

    def assign(self, work: ServedWork) -> None:
        """Make the worker serve the pools in `work`, starting it if necessary. Raises OahError if it cannot start."""
        if work.pools:
            self.start_worker()
        self._assign(work)

    def wait_ready(self) -> None:
        """Wait until the started worker accepts runs. Raises Unavailable."""
        assert self._worker is not None
        data_dir = self._resources.settings.data_dir
        self._wait(self._worker, lambda: is_ready(data_dir, self._name, os.getpid()), "the worker")

    def is_alive(self) -> bool:
        """Return false once a component has failed, or an operator has drained the worker."""
        return not any(group.wait(timedelta(0)) for group in (self._api, self._worker) if group is not None)

    def stop(self) -> None:
        """Return the unfinished runs to their queues, and stop everything."""
        if self._worker is not None:
            self._worker.stop(timedelta(0))
        self._api.stop(timedelta(seconds=5))
        self._resources.close()

    def _wait(self, group: ComponentGroup, is_done: Callable[[], bool], subject: str) -> None:
        deadline = time.monotonic() + _START_SECONDS
        while not is_done():
            if group.wait(_POLL):
                hint = group.failure.hint if isinstance(group.failure, OahError) else None
                raise Unavailable(f"{subject} ended before it was ready: {group.failure}", hint=hint)
            if time.monotonic() > deadline:
                raise Unavailable(f"{subject} was not ready within {_START_SECONDS} s", hint="see the server's log")
