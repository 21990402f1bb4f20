"""Run the workers that serve the private pools of `oah exec` sessions.

Each gets one user's keys and rules, through a pipe. A process is started before its session is known, because loading
the libraries takes most of a worker's start.
"""

from __future__ import annotations

import itertools
import json
import signal
import threading
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import IO, TYPE_CHECKING

from oah.cli.supervisor.process import ChildSpec, LineSink, ProcessStarter, SupervisedProcess, spawn_child
from oah.cli.supervisor.stack import StackPlan, describe_exit
from oah.core.model.user_environment import USER_SECRET, UserEnvironment
from oah.errors import Unavailable
from oah.files import locks
from oah.worker.identity import is_ready

if TYPE_CHECKING:
    from oah.core import documents

IDLE_SECONDS = 300
START_SECONDS = 120
MAX_IDLE_WORKERS = 2
"""An idle worker and its agent take several hundred megabytes."""
_RESTART_SECONDS = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerRequest:
    """The input of one worker. A running worker can serve an equal request.

    Attributes:
        session: The session's document.
        variables: Changes to the worker's environment. None removes a variable.
        secrets: The caller's keys and rules, or None if the worker asks the supervisor at each run.
    """

    session: documents.Session = field(compare=False)
    variables: Mapping[str, str | None] = field(default_factory=dict, repr=False)
    secrets: Mapping[str, str] | None = field(default=None, repr=False)

    @property
    def access(self) -> Mapping[str, str] | None:
        """The secrets without the inherited variables, which differ between one user's shells."""
        if self.secrets is None or USER_SECRET not in self.secrets:
            return self.secrets
        user = UserEnvironment.decode(self.secrets[USER_SECRET])
        credentials = {name: user.variables[name] for name in user.credentials}
        return {**self.secrets, USER_SECRET: UserEnvironment(variables=credentials).encode()}


@dataclass(slots=True, eq=False)
class SessionWorker:
    """A worker process. `users` counts the commands that need it, and `name_lock` reserves its name."""

    process: SupervisedProcess
    name_lock: IO[str]
    used_at: float
    request: WorkerRequest | None = None
    users: int = 0
    outdated: bool = False

    @property
    def pool(self) -> str | None:
        """The pool that it serves, or None while it waits for a request."""
        return None if self.request is None else str(self.request.session["pool"])

    def can_serve(self, request: WorkerRequest, *, busy: bool) -> bool:
        """Return whether to use this worker. Other variables alone are no reason to interrupt its run."""
        if self.request is None or self.outdated or not self.process.running:
            return False
        return self.request == request or (bool(busy or self.users) and self.request.access == request.access)


class SessionWorkers:
    """Thread-safe owner of the session workers of one stack."""

    def __init__(
        self,
        plan: StackPlan,
        *,
        sink: LineSink,
        clock: Callable[[], float] = time.monotonic,
        starter: ProcessStarter = spawn_child,
    ) -> None:
        self._plan, self._sink, self._clock, self._starter = plan, sink, clock, starter
        self._lock = threading.RLock()
        self._active: list[SessionWorker] = []
        self._stopping: list[SessionWorker] = []
        self._closed = False

    def prepare(self) -> SessionWorker:
        """Return a process that waits for a request, starting one if necessary. Raises Unavailable."""
        with self._lock:
            if self._closed:
                raise Unavailable("the server is stopping", hint="run the command again")
            for worker in self._active:
                if worker.request is None and worker.process.running:
                    return worker
            name, lock = lock_free_name(self._plan.data_dir, "exec-{}.lock")
            env = {**self._plan.environment(), "OAH_WORKER__PORT": "0"}
            spec = ChildSpec(name, ["session-worker", name], env)
            process = SupervisedProcess(spec, sink=self._sink, cwd=Path.cwd(), starter=self._starter)
            process.start()
            self._active.append(SessionWorker(process, lock, self._clock()))
            return self._active[-1]

    def acquire(self, request: WorkerRequest, *, busy: bool = False) -> SessionWorker:
        """Return a worker for the request, which may still be starting. Pass it to `release` afterwards.

        The pool's other workers have an older environment, so they stop as soon as no command needs them. One that
        works for a command, or in a `busy` pool, is used instead if only its variables differ.
        """
        with self._lock:
            found = None
            for worker in [each for each in self._active if each.pool == request.session["pool"]]:
                if worker.can_serve(request, busy=busy):
                    found = worker
                else:
                    self._outdate(worker)
            if found is None:
                found = self.prepare()
                found.request = request
                _send(found.process, request)
            found.users += 1
            return found

    def acquire_ready(self, request: WorkerRequest, *, busy: bool = False) -> SessionWorker:
        """Like `acquire`, but wait until the worker accepts runs. Raises Unavailable."""
        worker = self.acquire(request, busy=busy)
        try:
            self._wait_ready(worker)
        except Unavailable:
            self.release(worker, keep=False)
            raise
        return worker

    def _wait_ready(self, worker: SessionWorker) -> None:
        process, deadline = worker.process, self._clock() + START_SECONDS
        while not is_ready(self._plan.data_dir, process.name, process.pid or 0):
            if not process.running:
                ending = f"{describe_exit(process.wait(1))}: {' / '.join(list(process.last_lines)[-5:])}"
                raise Unavailable(f"{process.name} ended before it was ready, with {ending}")
            if self._clock() > deadline:
                raise Unavailable(f"{process.name} not ready within {START_SECONDS} s", hint="see the process logs")
            time.sleep(0.02)

    def release(self, worker: SessionWorker, *, keep: bool) -> None:
        """End one use of a worker. With `keep`, it stays for a later prompt."""
        with self._lock:
            worker.users, worker.used_at = worker.users - 1, self._clock()
            if worker.outdated or not keep:
                self._outdate(worker)

    def hold(self, pool: str) -> SessionWorker | None:
        """Return the pool's newest worker, if it has one. Pass it to `release` afterwards."""
        with self._lock:
            worker = next((each for each in reversed(self._active) if each.pool == pool), None)
            if worker is not None:
                worker.users += 1
            return worker

    def serves(self, pool: str) -> bool:
        """Return whether the pool has a worker that is not stopping."""
        with self._lock:
            return any(worker.pool == pool for worker in self._active)

    def maintain(self, busy_pools: Collection[str] = ()) -> None:
        """Restart the dead workers that a command needs, and stop those that have been idle for too long."""
        with self._lock:
            now = self._clock()
            for worker in self._active:
                if worker.pool in busy_pools and worker.process.running:
                    worker.used_at = now
                elif worker.users and not worker.process.running and now - worker.used_at > _RESTART_SECONDS:
                    assert worker.request is not None
                    worker.used_at = now
                    worker.process.start()
                    _send(worker.process, worker.request)
            unused = [each for each in self._active if not each.users and each.used_at != now]
            surplus = sorted((each for each in unused if each.pool), key=lambda each: -each.used_at)[MAX_IDLE_WORKERS:]
            for worker in unused:
                if worker in surplus or now - worker.used_at > IDLE_SECONDS or not worker.process.running:
                    self._outdate(worker)
            self._forget_stopped()

    def stop_unused(self) -> None:
        """Stop each worker as soon as no command needs it."""
        with self._lock:
            for worker in list(self._active):
                self._outdate(worker)

    def terminate(self) -> None:
        """Tell all workers to stop, and start no further one."""
        with self._lock:
            self._closed = True
            for worker in list(self._active):
                self._stop(worker)

    def stop(self, *, grace: float, hurry: Callable[[], bool] = lambda: False) -> None:
        """Stop all workers. After `grace` seconds they get a second signal, and two seconds later they are killed."""
        self.terminate()
        for seconds, number in ((grace, signal.SIGTERM), (2, signal.SIGKILL), (5, signal.SIGKILL)):
            deadline = self._clock() + seconds
            while self._forget_stopped() and self._clock() < deadline and not (number is signal.SIGTERM and hurry()):
                time.sleep(0.02)
            for worker in self._stopping:
                worker.process.signal(number)

    def _outdate(self, worker: SessionWorker) -> None:
        worker.outdated = True
        if not worker.users and worker in self._active:
            self._stop(worker)

    def _stop(self, worker: SessionWorker) -> None:
        self._active.remove(worker)
        self._stopping.append(worker)
        worker.process.signal(signal.SIGTERM)

    def _forget_stopped(self) -> int:
        """Free the names of the workers that have exited, and return how many are still stopping."""
        with self._lock:
            for worker in [each for each in self._stopping if not each.process.running]:
                worker.process.wait(1)
                worker.process.close()
                worker.name_lock.close()
                self._stopping.remove(worker)
            return len(self._stopping)


def _send(process: SupervisedProcess, request: WorkerRequest) -> None:
    process.send(json.dumps(asdict(request)).encode() + b"\n")


def lock_free_name(directory: Path, pattern: str) -> tuple[str, IO[str]]:
    """Lock the first free file of a numbered series, and return its stem and the open file.

    Reusing names lets a worker clean up after a killed predecessor.
    """
    for number in itertools.count(1):
        path = directory / pattern.format(number)
        file = path.open("a", encoding="utf-8", buffering=1)
        if locks.try_lock(file):
            return path.stem, file
        file.close()
    raise AssertionError
