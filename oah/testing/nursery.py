"""Start test processes from a fork server, saving about a second of startup time each. Linux only.

Example:
    with Nursery() as nursery, Fleet(data_dir, starter=nursery) as fleet:
        ...

The server (`oah.testing.forker`) preloads OAH's modules but has no extra threads, connections or settings. Each child
gets its own PID, Unix session, environment and working directory, with normal exit codes and signal handling. However,
/proc shows the server's command line and environment. Tests that inspect those, memory use or startup should use new
interpreters, which is the `Fleet` default.
"""

from __future__ import annotations

import array
import contextlib
import json
import os
import select
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, Any

from oah.adapters.agents.host.pidfd import open_pidfd
from oah.cli.supervisor.process import ProcessHandle, spawn_child
from oah.errors import Unavailable

OWN = ("OAH_", "PYTEST_", "PATH")
"""Prefixes of variables that are not read at import time and so may differ from the fork server's."""
HEAD = struct.Struct("!I")
"""Length prefix of each JSON message, in bytes."""


def send(channel: socket.socket, message: Mapping[str, Any], descriptors: Sequence[int] = ()) -> None:
    """Send a message, attaching the descriptors to its length prefix. Raises OSError if the peer has disconnected."""
    body = json.dumps(message).encode()
    if descriptors:
        socket.send_fds(channel, [HEAD.pack(len(body))], descriptors)
    else:
        channel.sendall(HEAD.pack(len(body)))
    channel.sendall(body)


def receive(channel: socket.socket) -> tuple[dict[str, Any], list[int]] | None:
    """Return the next message and its descriptors, or None at EOF."""
    width = array.array("i").itemsize
    head, extra, _, _ = channel.recvmsg(HEAD.size, socket.CMSG_SPACE(2 * width))
    descriptors = array.array("i")
    for _, _, data in extra:
        descriptors.frombytes(data[: len(data) - len(data) % width])
    head += _recv_exactly(channel, HEAD.size - len(head)) if head else b""
    if len(head) < HEAD.size:
        return None
    size = HEAD.unpack(head)[0]
    body = _recv_exactly(channel, size)
    return (json.loads(body), list(descriptors)) if len(body) == size else None


def _recv_exactly(channel: socket.socket, size: int) -> bytes:
    """Read exactly `size` bytes, or fewer at EOF."""
    found = b""
    while len(found) < size and (more := channel.recv(size - len(found))):
        found += more
    return found


class Nursery:
    """Thread-safe process starter backed by a fork server.

    `env` is the server's environment and defaults to the current one. A child whose environment differs in more than
    `PATH`, `OAH_*` and `PYTEST_*` gets a new interpreter, because other variables may have been read at import time.

    The server stops on `close` or when this process exits. Its children then run until their lifeline pipes close, but
    their exit codes are no longer available.
    """

    def __init__(self, env: Mapping[str, str] | None = None) -> None:
        # Supervised children need unbuffered output, which is configured at interpreter startup.
        self._env = {**(os.environ if env is None else env), "PYTHONUNBUFFERED": "1"}
        self._lock = threading.Lock()
        self._channel, child_end = socket.socketpair()
        with child_end:
            self._process = subprocess.Popen(
                [sys.executable, "-m", "oah.testing.forker", str(child_end.fileno())],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                env=self._env,
                start_new_session=True,
                pass_fds=(child_end.fileno(),),
            )

    @property
    def pid(self) -> int:
        """The PID of the fork server."""
        return self._process.pid

    def __enter__(self) -> Nursery:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop the fork server. Idempotent."""
        self._channel.close()
        self._process.wait()

    def __call__(self, words: Sequence[str], *, lifeline: int, env: Mapping[str, str], cwd: Path) -> ProcessHandle:
        """Start `oah.cli.child` with the given arguments. Raises Unavailable if the fork server has exited."""
        if _import_time_env(env) != _import_time_env(self._env):
            return spawn_child(words, lifeline=lifeline, env=env, cwd=cwd)
        parent_end, child_end = os.pipe()
        try:
            reply = self.ask({"words": list(words), "env": dict(env), "cwd": str(cwd)}, (child_end, lifeline))
        except BaseException:
            os.close(parent_end)
            raise
        finally:
            os.close(child_end)
        return Fork(self, int(reply["pid"]), os.fdopen(parent_end, "rb"))

    def ask(self, message: Mapping[str, Any], descriptors: Sequence[int] = ()) -> dict[str, Any]:
        """Send a request and return the reply. Raises Unavailable if the fork server has exited."""
        with self._lock:
            try:
                send(self._channel, message, descriptors)
                answer = receive(self._channel)
            except OSError as error:
                raise Unavailable(f"the nursery (pid {self.pid}) has ended: {error}") from error
        if answer is None:
            raise Unavailable(f"the nursery (pid {self.pid}) has ended")
        return answer[0]


def _import_time_env(env: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in env.items() if not name.startswith(OWN)}


class Fork:
    """Handle for a forked child, with an interface like `subprocess.Popen`.

    The fork server reaps the child only on request, after it exits. Its PID cannot be reused until then.
    """

    def __init__(self, nursery: Nursery, pid: int, stdout: IO[bytes]) -> None:
        self.pid = pid
        self.stdout: IO[bytes] | None = stdout
        self._nursery = nursery
        self._code: int | None = None
        self._lock = threading.Lock()
        self._descriptor = open_pidfd(pid)

    def poll(self) -> int | None:
        """Return the exit code (negative for a signal), or None while the process runs.

        Raises Unavailable if the fork server has exited.
        """
        return self._reap(0)

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the process and return its exit code. Raises subprocess.TimeoutExpired."""
        code = self._reap(timeout)
        if code is None:
            raise subprocess.TimeoutExpired(f"pid {self.pid}", timeout or 0)
        return code

    def send_signal(self, sig: int, /) -> None:
        """Signal the process, unless it has been reaped."""
        with self._lock:
            if self._code is None:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(self.pid, sig)

    def _reap(self, timeout: float | None) -> int | None:
        if self._code is None and self._wait_for_exit(timeout):
            with self._lock:
                if self._code is None:
                    self._code = int(self._nursery.ask({"reap": self.pid})["code"])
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
