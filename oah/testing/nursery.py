"""Start test processes from a fork server, saving about a second of startup time each. Linux only.

Example:
    with Nursery() as nursery, Fleet(data_dir, starter=nursery) as fleet:
        ...

The server (`oah.testing.forker`) preloads OAH's modules but has no extra threads, connections or settings. Each child
gets its own PID, Unix session, environment and working directory, with normal exit codes and signal handling. However,
/proc shows the server's command line and environment. Tests that inspect those, memory use or startup should use new
interpreters, which is the `Fleet` default.
"""

import os
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, Any

from oah.cli.preloader.fork import ForkHandle, reap_fork, request_fork
from oah.cli.preloader.messages import HEAD, receive, send
from oah.cli.supervisor.process import ProcessHandle, spawn_child
from oah.errors import Unavailable

OWN = ("OAH_", "PYTEST_", "PATH")
"""Prefixes of variables that are not read at import time and so may differ from the fork server's."""
__all__ = ["HEAD", "OWN", "Fork", "Nursery", "receive", "send"]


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
        self._connections: dict[int, socket.socket] = {}
        """The connection of each child that has not been reaped."""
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
        while self._connections:
            self._connections.popitem()[1].close()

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
        """Start or reap a child, and return the reply. Raises Unavailable if the fork server has exited."""
        try:
            if "reap" in message:
                return {"code": reap_fork(self._connections.pop(message["reap"]))}
            return {"pid": self._fork(message, descriptors)}
        except (OSError, KeyError) as error:
            raise Unavailable(f"the nursery (pid {self.pid}) has ended: {error}") from error

    def _fork(self, request: Mapping[str, Any], descriptors: Sequence[int]) -> int:
        connection, theirs = socket.socketpair()
        try:
            with theirs:
                socket.send_fds(self._channel, [b"!"], [theirs.fileno()])
            pid = request_fork(connection, request, descriptors)
        except BaseException:
            connection.close()
            raise
        self._connections[pid] = connection
        return pid


def _import_time_env(env: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in env.items() if not name.startswith(OWN)}


class Fork(ForkHandle):
    """Handle for a forked child. `poll` and `wait` raise Unavailable if the fork server has exited."""

    def __init__(self, nursery: Nursery, pid: int, stdout: IO[bytes]) -> None:
        super().__init__(pid, lambda: int(nursery.ask({"reap": pid})["code"]))
        self.stdout: IO[bytes] | None = stdout
