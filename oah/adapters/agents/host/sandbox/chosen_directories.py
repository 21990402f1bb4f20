"""Reach the directories that a session has chosen, with that session's own rights.

A session chooses its `cwd`, and variables such as `HOME`. Such a directory can be OAH's own data, or become
a link to it at any time. The worker therefore never opens one itself. A `file_server` does, as the agents' user, in the
session's sandbox and with a deadline.
"""

import errno
import logging
import select
import socket
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import IO, Any, cast

from oah.adapters.agents.host.sandbox import file_server, network
from oah.adapters.agents.host.sandbox.launcher import FILE_SERVER
from oah.adapters.agents.host.sandbox.launcher_pool import Command, get_shared_pool
from oah.files.confined import Directory
from oah.files.operations import Descriptor, Owner
from oah.ports.sandbox import Confinement

_REUSE_SECONDS = 30
"""A sandboxed file server is replaced after this time, so that it follows changes of the sandbox's rules."""
_START_SECONDS = 20
_log = logging.getLogger(__name__)


class SandboxedCalls:
    """Runs file operations in one session's sandbox. Thread-safe.

    A server starts at the first call, and ends by itself after a few idle seconds. `confine` describes its sandbox,
    and returns None on a host that has none. `seconds` is the deadline of each call. `server` selects the operations.
    """

    def __init__(
        self,
        confine: Callable[[], Confinement | None],
        owner: Owner,
        *,
        seconds: int,
        server: tuple[str, ...] = FILE_SERVER,
    ) -> None:
        self._argv = server
        self._seconds = seconds
        self._confine = confine
        self._owner = owner
        self._lock = threading.Lock()
        self._server: _Server | None = None

    def call[T](self, operation: Callable[..., T], *arguments: object) -> T:
        """Return an operation's result. Raises its OSError, or TimeoutError at the deadline."""
        with self._lock:
            if self._server is not None and self._server.is_fresh:
                try:
                    return cast("T", self._server.call(operation.__name__, arguments))
                except ConnectionError:  # It has ended while it was idle.
                    pass
            self._stop()
            uid, gid = self._owner
            self._server = _Server(
                Command(argv=self._argv, confinement=self._confine(), uid=uid, gid=gid), self._seconds
            )
            return cast("T", self._server.call(operation.__name__, arguments))

    def close(self) -> None:
        """End the server. A later call starts another, which sees the directories that exist by then."""
        with self._lock:
            self._stop()

    def _stop(self) -> None:
        if self._server is not None:
            self._server.close()
        self._server = None


@dataclass(frozen=True, slots=True)
class ChosenDirectory(Directory):
    """A directory that a session has chosen."""

    calls: SandboxedCalls = field(compare=False)

    def call[T](self, operation: Callable[..., T], *arguments: object) -> T:
        return self.calls.call(operation, str(self.root), *arguments)


class _Server:
    """One `file_server`, and the thread that waits for its end."""

    def __init__(self, command: Command, seconds: int) -> None:
        self._seconds = seconds
        self._socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._started_at = time.monotonic()
        self._thread = threading.Thread(target=_run, args=(command, theirs, seconds), name="session-files", daemon=True)
        self._thread.start()

    @property
    def is_fresh(self) -> bool:
        return self._socket.fileno() >= 0 and time.monotonic() - self._started_at < _REUSE_SECONDS

    def call(self, name: str, arguments: tuple[object, ...]) -> Any:
        try:
            message, *opened = self._exchange(name, arguments)
        except OSError:
            self._socket.close()  # A late reply must not answer the next request.
            raise
        result, failure = file_server.read_message(message)
        if failure is not None:
            raise OSError(*failure)
        return Descriptor(opened[0]) if opened else result

    def _exchange(self, name: str, arguments: tuple[object, ...]) -> list[int]:
        sent_at = time.monotonic()
        file_server.send_message(self._socket, (self._seconds, (name, *arguments)))
        poller = select.poll()
        poller.register(self._socket, select.POLLIN)
        is_answered = poller.poll(1000 * (_START_SECONDS + self._seconds))
        if is_answered and (descriptors := network.receive(self._socket.fileno())[1]):
            return descriptors
        if time.monotonic() - sent_at >= self._seconds:
            raise TimeoutError(errno.ETIMEDOUT, f"the file did not respond within {self._seconds} s")
        raise ConnectionError(errno.ECONNRESET, "cannot enter the session's sandbox")

    def close(self) -> None:
        self._socket.close()
        self._thread.join(1)


def _run(command: Command, channel: socket.socket, seconds: int) -> None:
    life = timedelta(seconds=_START_SECONDS + _REUSE_SECONDS + seconds + file_server.IDLE_SECONDS)
    with channel:
        try:
            get_shared_pool().run(command, timeout=life, stdin=cast("IO[bytes]", channel))
        except OSError as error:
            _log.warning("cannot reach a session's files in its sandbox: %s", error)
