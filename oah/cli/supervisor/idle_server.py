"""The private server that stays for a few minutes after an `oah exec` in a terminal.

It exits when it has been idle, when a command stops it, or when another supervisor takes over its data directory.
It works only for connected commands, until one detaches a session or opens it to the console.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any

from oah.cli.supervisor.caller_cache import CallerCache
from oah.cli.supervisor.control import ControlServer, listen, read_token
from oah.cli.supervisor.local_api import LocalApi
from oah.cli.supervisor.log_output import InterruptCounter
from oah.cli.supervisor.private_stack import PrivateStack
from oah.cli.supervisor.session_workers import IDLE_SECONDS, SessionWorker, WorkerRequest
from oah.cli.supervisor.stack import StackPlan
from oah.cli.supervisor.unattended_work import UnattendedWork
from oah.core.policy.sessions.exec_pools import is_exec_pool
from oah.errors import Unavailable
from oah.runtime.exec_records import ExecRecords

_MODULE = "oah.cli.supervisor.idle_server"
OPEN_SECONDS = 3600
"""The idle time of a server that serves all sessions. It cannot see whether the console is still in use."""
_POLL_SECONDS = 1.0


def launch(plan: StackPlan, fingerprint: str) -> None:
    """Start the server in the background. Its socket accepts commands at once. Raises OSError."""
    with listen(plan.data_dir) as listener:
        config = {"plan": asdict(plan), "fingerprint": fingerprint, "token": read_token(plan.data_dir)}
        # The launcher forks, so that the server is no child of this command and holds none of its files.
        subprocess.run(
            [sys.executable, "-P", "-m", _MODULE, str(listener.fileno()), str(plan.data_dir)],
            input=json.dumps(config, default=os.fspath).encode(),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            pass_fds=(listener.fileno(),),
            start_new_session=True,
            check=False,
        )


class IdleServer:
    """The `Supervisor` of a private server."""

    def __init__(self, stack: PrivateStack, fingerprint: str, listener: socket.socket, token: str) -> None:
        self._stack, self._fingerprint, self._token = stack, fingerprint, token
        self._started = threading.Event()
        self._failure: Unavailable | None = None
        self._stopping = False
        self._used_at = time.monotonic()
        self._polled_at = 0.0
        self._serves_all = False
        api = LocalApi(stack.plan)
        self._callers = CallerCache(stack.plan, api.get_session)
        self._records = ExecRecords(stack.plan.data_dir)
        self._unattended = UnattendedWork(api, stack.workers, self._callers, self._records)
        self._control = ControlServer(listener, token, self, self._record_use)

    def run(self, interrupts: InterruptCounter) -> None:
        """Serve commands until it is time to exit."""
        try:
            self._stack.wait_ready()
        except Unavailable as error:
            self._failure, self._used_at = error, time.monotonic() - IDLE_SECONDS + 1  # Commands can still ask.
        self._started.set()
        while not interrupts.count and (self._is_used() or not self._stopping):
            self._poll()
            token = read_token(self._stack.plan.data_dir)
            if not token or not _has_directory():
                self.shut_down(interrupt=True)
            elif token != self._token or self._has_expired():
                self.shut_down(interrupt=False)
            self._stack.maintain()
            interrupts.wait(0.05 if self._stopping else 0.25)
        self._control.close()

    def _is_used(self) -> bool:
        return bool(self._control.commands) or self._unattended.is_busy

    def _has_expired(self) -> bool:
        limit = OPEN_SECONDS if self._serves_all else IDLE_SECONDS
        return not self._is_used() and time.monotonic() - self._used_at > limit

    def _poll(self) -> None:
        if time.monotonic() - self._polled_at < _POLL_SECONDS:
            return
        self._polled_at = time.monotonic()
        if self._unattended.is_busy:
            self._record_use()
        with suppress(Unavailable, OSError, ValueError):  # No worker is released while its load is unknown.
            self._unattended.poll(adopt=self._serves_all and not self._stopping)

    def describe(self) -> Mapping[str, Any]:
        """See `Supervisor`."""
        self._started.wait()
        if self._failure is not None:
            self.shut_down(interrupt=True)
            raise self._failure
        return {"url": self._stack.plan.url, "fingerprint": self._fingerprint}

    def acquire(self, request: WorkerRequest) -> SessionWorker:
        """See `Supervisor`."""
        self._callers.remember(request)
        return self._stack.workers.acquire_ready(request)

    def read_secrets(self, session_id: str) -> Mapping[str, str]:
        """See `Supervisor`. Until it serves all sessions, only the worker that a command has asked for gets secrets."""
        return self._callers.read_secrets(session_id) if self._serves_all and self._records.has(session_id) else {}

    def attend(self, session_id: str | None) -> None:
        """See `Supervisor`."""
        if session_id is None:
            self._serves_all = True
        else:
            self._unattended.detach(session_id)

    def release(self, worker: SessionWorker, *, finished: bool) -> None:
        """See `Supervisor`. A killed command leaves no agent working, and a shared pool gets no lasting worker."""
        keep = finished and not self._stopping and is_exec_pool(str(worker.pool))
        self._stack.workers.release(worker, keep=keep)
        if keep:
            self._stack.workers.prepare()

    def shut_down(self, *, interrupt: bool) -> bool:
        """See `Supervisor`. The commands that are connected can finish."""
        self._control.close()
        self._stack.workers.stop_unused()
        self._stopping = True
        return interrupt and self._unattended.abandon()

    def _record_use(self) -> None:
        self._used_at = time.monotonic()


def _has_directory() -> bool:
    """Return whether the working directory still exists. No worker could start without it."""
    try:
        return bool(os.getcwd())
    except FileNotFoundError:
        return False


def main() -> None:
    """Read the configuration from standard input, and run the server in a child process."""
    config = json.load(sys.stdin)
    if os.fork():
        os._exit(0)
    interrupts = InterruptCounter()
    interrupts.install()
    with PrivateStack(StackPlan(Path(config["plan"].pop("data_dir")), **config["plan"]), with_worker=True) as stack:
        IdleServer(stack, config["fingerprint"], socket.socket(fileno=int(sys.argv[1])), config["token"]).run(
            interrupts
        )


if __name__ == "__main__":
    main()
