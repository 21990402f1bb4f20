"""Fork a process for each connection. The preloader and the test kit's nursery share this server.

The server never reads from a connection. The fork reads the request, and replies with its process ID. The caller later
shuts down its side of the connection. Only then does the server reap the fork and send its exit code, so the ID cannot
be reused while the caller may still send signals to it.

Forking is safe only with a single thread and no other open resources, so the server does no other work.
"""

import gc
import importlib
import os
import select
import socket
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any

from oah.adapters.agents.host.pidfd import open_pidfd
from oah.cli.preloader.messages import send
lazy from oah.adapters.agents.profiles import read_catalogue
lazy from oah.bootstrap.features import list_routers

_LOADED_LATE = (
    "anyio._backends._asyncio",
    "encodings.ascii",
    "encodings.idna",
    "stringprep",
    "uvicorn.lifespan.on",
    "uvicorn.loops.uvloop",
    "uvicorn.protocols.http.h11_impl",
    "uvicorn.protocols.websockets.websockets_sansio_impl",
)
"""Modules that libraries import lazily, but that every server needs soon after its start."""
_CHECK_MILLISECONDS = 60_000


def preload(modules: Iterable[str]) -> None:
    """Import modules and all routes, and cache the built-in profiles. The forks then share this memory."""
    gc.disable()
    for name in modules:
        importlib.import_module(name)
    for name in _LOADED_LATE:
        with suppress(ImportError):  # Their names depend on the libraries' versions.
            importlib.import_module(name)
    list_routers()
    read_catalogue()
    gc.freeze()


class ForkServer:
    """Forks a process for each incoming connection, and later reports that process's exit code.

    `door` is the socket that becomes readable when a connection arrives. `accept` then returns the connection, or None
    to end the server.
    """

    def __init__(self, door: socket.socket, accept: Callable[[], socket.socket | None]) -> None:
        self._door = door
        self._accept = accept
        self._poll = select.poll()
        self._poll.register(door, select.POLLIN)
        self._forks: dict[int, tuple[int, socket.socket]] = {}
        """Each fork's ID and connection, by the descriptor that is watched: first the connection, and then a pidfd."""

    def serve(self, should_end: Callable[[], bool] = lambda: False) -> socket.socket | None:
        """Fork for each connection until the server ends.

        In each new fork, this method returns that fork's connection. In the server, it returns None at the end.
        `should_end` is checked at least once a minute.
        """
        while not should_end():
            for descriptor, _ in self._poll.poll(_CHECK_MILLISECONDS):
                if descriptor != self._door.fileno():
                    self._advance(descriptor)
                elif (connection := self._accept()) is None:
                    return None
                elif pid := os.fork():
                    self._watch(connection.fileno(), select.POLLRDHUP, pid, connection)
                else:
                    self._close_inherited()
                    return connection
        return None

    def _watch(self, descriptor: int, events: int, pid: int, connection: socket.socket) -> None:
        self._forks[descriptor] = (pid, connection)
        self._poll.register(descriptor, events)

    def _advance(self, descriptor: int) -> None:
        """Wait for the exit of a fork that its caller has released, or reap one that has exited."""
        pid, connection = self._forks.pop(descriptor)
        self._poll.unregister(descriptor)
        if descriptor == connection.fileno():
            self._watch(open_pidfd(pid), select.POLLIN, pid, connection)
            return
        os.close(descriptor)
        _, status = os.waitpid(pid, 0)
        with connection, suppress(OSError):
            send(connection, {"code": os.waitstatus_to_exitcode(status)})

    def _close_inherited(self) -> None:
        self._door.close()
        for descriptor, (_, connection) in self._forks.items():
            if descriptor != connection.fileno():
                os.close(descriptor)
            connection.close()


def become(connection: socket.socket, request: Mapping[str, Any], streams: Mapping[int, int]) -> None:
    """Turn a new fork into the requested process, and send its process ID to the caller.

    The fork gets its own Unix session, and the working directory and variables of the request. `streams` maps standard
    descriptors to the received ones that replace them. Raises OSError.
    """
    os.setsid()
    try:
        os.chdir(request["cwd"])
    except OSError as error:
        send(connection, {"refused": str(error)})  # The server's copy of the connection would keep the caller waiting.
        raise
    os.environ.clear()
    os.environ.update(request["env"])
    for standard, received in streams.items():
        os.dup2(received, standard)
    for received in set(streams.values()):
        os.close(received)
    gc.enable()
    with connection:
        send(connection, {"pid": os.getpid()})
