"""Keep a private server's workers for the runs that no command is following."""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import TYPE_CHECKING, cast

from oah.cli.supervisor.caller_cache import CallerCache
from oah.cli.supervisor.local_api import LocalApi
from oah.cli.supervisor.session_workers import SessionWorker, SessionWorkers, WorkerRequest
from oah.core.policy.sessions.exec_pools import is_exec_pool
from oah.errors import AgentError, Unavailable
from oah.runtime.exec_records import ExecRecords

if TYPE_CHECKING:
    from oah.core import documents

_DEFAULT_POOL = "default"


class UnattendedWork:
    """Holds a pool's worker, as a command does, until its work is done. Thread-safe."""

    def __init__(self, api: LocalApi, workers: SessionWorkers, callers: CallerCache, records: ExecRecords) -> None:
        self._api = api
        self._workers = workers
        self._callers = callers
        self._records = records
        self._lock = threading.Lock()
        self._held: dict[str, SessionWorker] = {}
        self._detached: dict[str, str] = {}
        """The pool of each detached session."""

    @property
    def is_busy(self) -> bool:
        """Whether any worker is held."""
        return bool(self._held)

    def detach(self, session_id: str) -> None:
        """Keep a session's worker until the session has no unfinished run. Raises Unavailable."""
        pool = self._api.get_session(session_id)["pool"]
        with self._lock:
            if (worker := self._workers.hold(pool)) is not None:
                self._release(pool)
                self._held[pool] = worker
                self._detached[session_id] = pool

    def poll(self, *, adopt: bool) -> None:
        """Release the workers whose work is done. With `adopt`, also serve any other work. Raises Unavailable."""
        if not (adopt or self.is_busy):
            return
        with self._lock:
            busy = self._api.list_busy_pools()
            self._detached = {each: pool for each, pool in self._detached.items() if self._api.has_runs(each)}
            for pool in self._held.keys() - busy.keys() - set(self._detached.values()):
                self._release(pool)
            for pool in busy.keys() - self._held.keys() if adopt else ():
                if worker := self._workers.hold(pool) or self._start_worker(busy[pool]):
                    self._held[pool] = worker

    def abandon(self) -> bool:
        """Release all workers, and return whether they may have had runs. Those return to their queues."""
        with self._lock:
            has_runs = self.is_busy
            with suppress(Unavailable):
                has_runs = has_runs and self._api.has_any_runs()
            self._detached.clear()
            for pool in list(self._held):
                self._release(pool)
        return has_runs

    def _release(self, pool: str) -> None:
        if (worker := self._held.pop(pool, None)) is not None:
            # A worker with one session's keys must not go on to take a shared pool's other sessions.
            asks_for_keys = worker.request is not None and worker.request.secrets is None
            self._workers.release(worker, keep=asks_for_keys or is_exec_pool(pool))

    def _start_worker(self, load: documents.Pool) -> SessionWorker | None:
        """Serve the default pool, or a private pool that `oah exec` has recorded, unless another server does."""
        pool = load["pool"]
        if load["workers"]:
            return None
        if pool == _DEFAULT_POOL:
            any_session = cast("documents.Session", {"id": "", "pool": pool, "worktree": None})
            return self._workers.acquire(WorkerRequest(session=any_session))
        session_id = self._records.find_session(pool)
        if session_id is None:
            return None
        secrets = None
        with suppress(AgentError):  # The worker then asks again, and fails the run with this error.
            secrets = self._callers.read_secrets(session_id)
        variables = self._callers.get_variables(session_id)
        session = self._api.get_session(session_id)
        return self._workers.acquire(WorkerRequest(session=session, variables=variables, secrets=secrets))
