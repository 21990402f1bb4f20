"""Run the session worker of `oah up` as a process of its own, while any private pool needs it."""

import itertools
import json
import signal
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import IO

from oah.cli.supervisor.process import ChildSpec, LineSink, ProcessStarter, SupervisedProcess, spawn_child
from oah.cli.supervisor.stack import StackPlan, describe_exit
from oah.core.model.fleet.served_work import ServedWork
from oah.errors import Unavailable
from oah.files import locks
from oah.worker.identity import is_ready

WORKER_NAMES = "exec-{}.lock"
_START_SECONDS = 120
_RESTART_SECONDS = 5


@dataclass(frozen=True, slots=True)
class _Child:
    """A worker's process, and the lock that reserves its name."""

    process: SupervisedProcess
    name_lock: IO[str]


class WorkerProcess:
    """Runs the session worker in a child process. A thread-safe implementation of `WorkerHost`.

    The child reads each `ServedWork`, which names the pools to serve, from a pipe.
    """

    def __init__(
        self,
        plan: StackPlan,
        *,
        sink: LineSink,
        clock: Callable[[], float] = time.monotonic,
        starter: ProcessStarter = spawn_child,
    ) -> None:
        self._plan = plan
        self._sink = sink
        self._clock = clock
        self._starter = starter
        self._lock = threading.RLock()
        self._work = ServedWork()
        self._active: _Child | None = None
        self._stopping: list[_Child] = []
        self._started_at = 0.0
        self._closed = False

    def assign(self, work: ServedWork) -> None:
        with self._lock:
            self._work = work
            if self._closed or not work.pools:
                self._retire()
                return
            if self._active is None:
                name, lock = lock_free_name(self._plan.data_dir, WORKER_NAMES)
                spec = ChildSpec(name, ["session-worker", name], self._plan.environment())
                process = SupervisedProcess(spec, sink=self._sink, cwd=Path.cwd(), starter=self._starter)
                self._active = _Child(process, lock)
            if not self._active.process.running:
                self._started_at = self._clock()
                self._active.process.start()
            self._active.process.send(json.dumps(asdict(work)).encode() + b"\n")

    def wait_ready(self) -> None:
        if (child := self._active) is None:
            raise Unavailable("the server is stopping", hint="run the command again")
        process = child.process
        deadline = self._clock() + _START_SECONDS
        while not is_ready(self._plan.data_dir, process.name, process.pid or 0):
            if not process.running:
                ending = f"{describe_exit(process.wait(1))}: {' / '.join(list(process.last_lines)[-5:])}"
                raise Unavailable(f"{process.name} ended before it was ready, with {ending}")
            if self._clock() > deadline:
                raise Unavailable(f"{process.name} not ready within {_START_SECONDS} s", hint="see the process logs")
            time.sleep(0.02)

    def maintain(self) -> None:
        """Restart the process if it has died, and free the names of those that have stopped."""
        with self._lock:
            has_died = self._active is not None and not self._active.process.running
            if has_died and self._clock() - self._started_at > _RESTART_SECONDS:
                with suppress(OSError):
                    self.assign(self._work)
            self._forget_stopped()

    def terminate(self) -> None:
        """Tell the process to drain, and start no further one."""
        with self._lock:
            self._closed = True
            self._retire()

    def stop(self, *, grace: float, hurry: Callable[[], bool] = lambda: False) -> None:
        """Stop the process. After `grace` seconds it gets a second signal, and two seconds later it is killed."""
        self.terminate()
        for seconds, number in ((grace, signal.SIGTERM), (2, signal.SIGKILL), (5, signal.SIGKILL)):
            deadline = self._clock() + seconds
            while self._forget_stopped() and self._clock() < deadline and not (number is signal.SIGTERM and hurry()):
                time.sleep(0.02)
            for child in self._stopping:
                child.process.signal(number)

    def _retire(self) -> None:
        if self._active is not None:
            self._active.process.signal(signal.SIGTERM)
            self._stopping.append(self._active)
            self._active = None

    def _forget_stopped(self) -> int:
        """Free the names of the processes that have exited, and return how many are still stopping."""
        with self._lock:
            for child in [each for each in self._stopping if not each.process.running]:
                child.process.wait(1)
                child.process.close()
                child.name_lock.close()
                self._stopping.remove(child)
            return len(self._stopping)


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
