"""Run a forwarder process for each sandbox that links or renames files. See `cross_mount`.

The PTY host watches a sandbox's seccomp listener and forks the forwarder at the first call, because the host must not
wait for a file system. An idle forwarder exits, and the host watches the listener again. A forwarder is not part of the
agent's process tree, so the agent cannot inspect it and it does not count towards the session's limits.
"""

from __future__ import annotations

import os
import select

from oah.adapters.agents.host import libc
from oah.adapters.agents.host.lean import signal
from oah.adapters.agents.host.sandbox import cross_mount
from oah.adapters.agents.host.sandbox.confine import change_user
from oah.adapters.agents.host.sandbox.seccomp import PausedCall

TYPE_CHECKING = False  # not importing `typing` speeds up host startup
if TYPE_CHECKING:
    from collections.abc import Callable

_IDLE_MILLISECONDS = 60_000


class Forwarders:
    """The listeners of all sandboxes. Each is either registered with `poller` or served by a forwarder."""

    def __init__(self, poller: select.epoll) -> None:
        self._poller = poller
        self._users: dict[int, tuple[str, int | None, int | None]] = {}
        """The sandbox mechanism, user and group, by listener."""
        self._listeners: dict[int, int] = {}
        """The listener of each running forwarder, by PID."""

    def __contains__(self, descriptor: int) -> bool:
        return descriptor in self._users

    def add(self, listener: int, mechanism: str, uid: int | None, gid: int | None) -> None:
        """Take over a listener until its last process has exited."""
        self._users[listener] = (mechanism, uid, gid)
        self._poller.register(listener, select.EPOLLIN)

    def handle_event(self, listener: int) -> None:
        """Start a forwarder for a waiting call, or close a listener whose processes have exited."""
        events = _poll(listener, 0)
        if events & select.POLLHUP:
            self._poller.unregister(listener)
            del self._users[listener]
            os.close(listener)
        elif events & select.POLLIN:
            self._start(listener)

    def handle_exit(self, pid: int) -> None:
        """Watch a listener again if the reaped child was its forwarder."""
        if pid in self._listeners:
            self._poller.register(self._listeners.pop(pid), select.EPOLLIN)

    def _start(self, listener: int) -> None:
        try:
            pid = os.fork()
        except OSError:
            _answer_next(listener, cross_mount.decline)
            return
        if pid == 0:
            try:
                _serve(listener, *self._users[listener])
            finally:
                os._exit(0)
        self._poller.unregister(listener)
        self._listeners[pid] = listener


def _serve(listener: int, mechanism: str, uid: int | None, gid: int | None) -> None:
    signal.set_wakeup_fd(-1)
    os.closerange(3, listener)
    os.closerange(listener + 1, os.sysconf("SC_OPEN_MAX"))
    execute = cross_mount.execute
    try:
        _adopt_file_access(mechanism, uid, gid)
    except OSError:
        execute = cross_mount.decline
    libc.prctl(libc.PR_SET_PDEATHSIG, signal.SIGKILL)
    while _poll(listener, _IDLE_MILLISECONDS) == select.POLLIN:
        _answer_next(listener, execute)


def _adopt_file_access(mechanism: str, uid: int | None, gid: int | None) -> None:
    """Access files as the agent. The effective user must own the agent's user namespace, to read its memory."""
    if mechanism == "user namespaces":
        change_user(uid, gid)
    else:
        change_user(None, gid)
        if uid is not None:
            os.setgroups([])
            libc.call("setfsuid", uid)


def _poll(listener: int, milliseconds: int) -> int:
    poller = select.poll()
    poller.register(listener, select.POLLIN)
    return next((events for _, events in poller.poll(milliseconds)), 0)


def _answer_next(listener: int, execute: Callable[[PausedCall], int | None]) -> None:
    try:
        paused = PausedCall(listener)
    except OSError:
        return
    error = None
    try:
        error = execute(paused)
    finally:
        paused.answer(error)
