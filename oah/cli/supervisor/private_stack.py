"""The processes of a private server: an API with a controller, and the workers of its sessions."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Self

from oah.cli.supervisor.session_workers import START_SECONDS, SessionWorkers, lock_free_name
from oah.cli.supervisor.stack import LocalStack, StackPlan

_STOP_SECONDS = 15


class PrivateStack:
    """Runs its processes within a `with` block. With `with_worker`, a worker loads while the API starts."""

    def __init__(self, plan: StackPlan, *, with_worker: bool) -> None:
        self.plan, self._with_worker = plan, with_worker
        self._api = LocalStack(plan, sink=self._record)
        self.workers = SessionWorkers(plan, sink=self._record)

    def __enter__(self) -> Self:
        _, self._log = lock_free_name(self.plan.data_dir, "exec-{}.log")
        self._log.truncate(0)
        self._api.start()
        if self._with_worker:
            self.workers.prepare()
        return self

    def __exit__(self, *_: object) -> None:
        self.workers.terminate()
        self._api.terminate()
        self.workers.stop(grace=_STOP_SECONDS)
        self._api.wait_stopped(grace=_STOP_SECONDS, every=0.02)
        self._log.close()

    def wait_ready(self) -> None:
        """Block until the API is ready. Raises Unavailable."""
        self._api.wait_ready(within=START_SECONDS, every=0.02)

    def maintain(self) -> None:
        """Restart dead processes and stop idle workers."""
        self._api.restart_dead()
        self.workers.maintain()

    @contextmanager
    def maintained(self) -> Iterator[None]:
        """Call `maintain` from a thread within the block."""
        done = threading.Event()

        def supervise() -> None:
            while not done.wait(0.5):
                self.maintain()

        thread = threading.Thread(target=supervise, name="supervisor", daemon=True)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def _record(self, name: str, line: str) -> None:
        print(name, line, file=self._log)
