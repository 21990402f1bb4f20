"""The caller's side of `oah.cli.preloader.fork_server`."""

import os
import select
import socket
import subprocess
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from oah.adapters.agents.host.pidfd import open_pidfd
from oah.cli.preloader.messages import receive, send


def request_fork(connection: socket.socket, request: Mapping[str, Any], descriptors: Sequence[int]) -> int:
    """Send a request, and return the ID of its fork. Raises OSError if the server has ended or the fork refuses."""
    send(connection, request, descriptors)
    return _receive_number(connection, "pid")


def reap_fork(connection: socket.socket) -> int:
    """Wait for a fork's exit code, and close its connection. Raises OSError if the server has ended."""
    with connection:
        connection.shutdown(socket.SHUT_WR)
        return _receive_number(connection, "code")


def _receive_number(connection: socket.socket, name: str) -> int:
    reply = receive(connection)
    if reply is None or name not in reply[0]:
        raise ConnectionError("the fork server gave no answer" if reply is None else reply[0].get("refused"))
    return int(reply[0][name])


class ForkHandle:
    """A handle for a forked process, with an interface like that of `subprocess.Popen`.

    The handle calls `reap` once the process has exited, to get its exit code.
    """

    def __init__(self, pid: int, reap: Callable[[], int]) -> None:
        self.pid = pid
        self._fetch_code = reap
        self._code: int | None = None
        self._lock = threading.Lock()
        self._descriptor = open_pidfd(pid)

    def poll(self) -> int | None:
        """Return the exit code (negative for a signal), or None while the process runs."""
        return self._reap(0)

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the process and return its exit code. Raises subprocess.TimeoutExpired."""
        code = self._reap(timeout)
        if code is None:
            raise subprocess.TimeoutExpired(f"pid {self.pid}", timeout or 0)
        return code

    def send_signal(self, sig: int, /) -> None:
        """Signal the process, unless it has exited."""
        if not self._wait_for_exit(0):
            with self._lock, suppress(ProcessLookupError):
                if self._code is None:
                    os.kill(self.pid, sig)

    def _reap(self, timeout: float | None) -> int | None:
        if self._code is None and self._wait_for_exit(timeout):
            with self._lock:
                if self._code is None:
                    self._code = self._fetch_code()
                    os.close(self._descriptor)
        return self._code

    def _wait_for_exit(self, timeout: float | None) -> bool:
        poll = select.poll()
        with self._lock:
            if self._code is not None:
                return True
            # Poll a duplicate, because another thread may observe the exit and close the original.
            watched = os.dup(self._descriptor)
        try:
            poll.register(watched, select.POLLIN)
            return bool(poll.poll(None if timeout is None else timeout * 1000))
        finally:
            os.close(watched)
