"""Serve the sessions of `oah exec` from `oah up`.

A command hands over its keys and rules, and the worker of each run asks for them. A session in a private pool also gets
a worker, which a prompt from the console or the API starts on demand. Only the sessions that `oah exec` has recorded in
the data directory get either.
"""

from __future__ import annotations

import json
import os
import signal
import threading
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from oah.cli.connection import read_admin_key
from oah.cli.supervisor.caller_cache import CallerCache
from oah.cli.supervisor.control import ControlServer, listen, read_token
from oah.cli.supervisor.local_api import LocalApi
from oah.cli.supervisor.session_workers import SessionWorker, SessionWorkers, WorkerRequest
from oah.cli.supervisor.stack import EXEC_LOCK_FILE, REPOSITORIES_VARIABLE, StackPlan
from oah.core.policy.sessions.exec_pools import is_exec_pool
from oah.errors import Unavailable
from oah.runtime.exec_records import ExecRecords

if TYPE_CHECKING:
    from oah.core import documents

_POLL_SECONDS = 1.0
_RETRY_SECONDS = 15.0


class ExecSessions:
    """The `Supervisor` of `oah up`. `has_workers` is false if the user has asked for no local workers."""

    def __init__(
        self, plan: StackPlan, workers: SessionWorkers, report: Callable[[str], None], *, has_workers: bool
    ) -> None:
        self._plan, self._workers, self._report, self._has_workers = plan, workers, report, has_workers
        self._api = LocalApi(plan)
        self._callers = CallerCache(plan, self._api.get_session)
        self._records = ExecRecords(plan.data_dir)
        self._busy_pools: Collection[str] = ()
        self._tried_at: dict[str, float] = {}
        self._stopped = threading.Event()
        self._control: ControlServer | None = None

    def start(self) -> None:
        """Accept commands and watch the queues. A private server on the same directory notices this and exits."""
        try:
            listener = listen(self._plan.data_dir)
        except OSError as error:
            self._report(f"oah exec cannot pass its keys to this server: {error}")
        else:
            self._control = ControlServer(listener, read_token(self._plan.data_dir), self, lambda: None)
        threading.Thread(target=self._watch, name="exec-sessions", daemon=True).start()

    def stop(self) -> None:
        """Refuse commands, and tell the workers to drain."""
        self._stopped.set()
        if self._control is not None:
            self._control.refuse_commands()
        self._workers.terminate()

    def describe(self) -> Mapping[str, Any]:
        """See `Supervisor`."""
        can_watch = read_admin_key(self._plan.data_dir) is not None  # Otherwise, no worker would ever be found idle.
        repositories = json.loads(self._plan.env.get(REPOSITORIES_VARIABLE, "[]"))
        return {"url": self._plan.url, "has_workers": self._has_workers and can_watch, "repositories": repositories}

    def acquire(self, request: WorkerRequest) -> SessionWorker | None:
        """See `Supervisor`."""
        (self._plan.data_dir / EXEC_LOCK_FILE).touch()
        self._callers.remember(request)
        if not is_exec_pool(request.session["pool"]):
            return None
        return self._workers.acquire_ready(
            self._build_request(request.session), busy=self._may_be_busy(request.session)
        )

    def _may_be_busy(self, session: documents.Session) -> bool:
        try:
            has_runs = self._api.has_runs(session["id"])  # A prompt from the console may have started since.
        except Unavailable:
            return True
        return has_runs or session["pool"] in self._busy_pools

    def read_secrets(self, session_id: str) -> Mapping[str, str]:
        """See `Supervisor`."""
        return self._callers.read_secrets(session_id) if self._records.has(session_id) else {}

    def release(self, worker: SessionWorker, *, finished: bool) -> None:
        """See `Supervisor`. The run of a killed command continues, as on any server."""
        self._workers.release(worker, keep=True)
        if finished:
            self._workers.prepare()

    def attend(self, session_id: str | None) -> None:
        """See `Supervisor`. `oah up` always serves all sessions."""

    def shut_down(self, *, interrupt: bool) -> bool:
        """See `Supervisor`. `oah up` reports its own drain."""
        os.kill(os.getpid(), signal.SIGTERM)
        return False

    def _watch(self) -> None:
        while not self._stopped.wait(_POLL_SECONDS):
            if (self._plan.data_dir / EXEC_LOCK_FILE).exists():
                with suppress(Unavailable, OSError, ValueError):  # No worker is stopped while its load is unknown.
                    self._poll()

    def _poll(self) -> None:
        busy = {pool: load for pool, load in self._api.list_busy_pools().items() if is_exec_pool(pool)}
        self._busy_pools = busy
        self._workers.maintain(busy)
        now = time.monotonic()
        self._tried_at = {pool: at for pool, at in self._tried_at.items() if pool in busy and now - at < _RETRY_SECONDS}
        unserved = {pool for pool, load in busy.items() if not (load["workers"] or self._workers.serves(pool))}
        for pool in unserved - self._tried_at.keys():
            self._tried_at[pool] = now
            if session_id := self._records.find_session(pool):
                self._adopt(self._api.get_session(session_id))

    def _adopt(self, session: documents.Session) -> None:
        self._report(f"starting a worker for session {session['id']}")
        self._workers.release(self._workers.acquire(self._build_request(session), busy=True), keep=True)

    def _build_request(self, session: documents.Session) -> WorkerRequest:
        """Name only the variables that differ, so that a command from an equal shell can use a running worker."""
        variables = self._callers.get_variables(session["id"]).items()
        changed = {name: value for name, value in variables if os.environ.get(name) != value}
        return WorkerRequest(session=session, variables=changed)
