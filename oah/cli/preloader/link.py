"""Find the user's preloader, ask it for a server, and stop it."""

import logging
import os
import signal
import socket
import sys
import weakref
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import oah
from oah.cli.preloader.fork import ForkHandle, reap_fork, request_fork
from oah.cli.preloader.rights import find_peer, is_confined, read_credentials
from oah.files.short_paths import short_path
from oah.runtime.project_data import projects_directory

log = logging.getLogger(__name__)

SOCKET_FILE = "socket"
TOKEN_FILE = "token"
UNKNOWN_EXIT_CODE = 255
_REPLY_SECONDS = 5


def preloader_directory() -> Path:
    """Return the directory of the socket and the token. It lies among the projects' data, which sandboxes hide."""
    return projects_directory() / ".preloader"


def describe_installation() -> list[str]:
    """Return the paths that tell one installation of OAH from another."""
    return [sys.executable, oah.__file__]


def fork_server(stdin: int, env: Mapping[str, str]) -> ForkHandle | None:
    """Return a new private server, or None if the caller has to start one itself.

    A fork may still appear after a timeout. The caller must therefore close its side of `stdin`, which ends that fork.
    """
    umask = os.umask(0o077)
    os.umask(umask)
    try:
        with ExitStack() as cleanup:
            connection = cleanup.enter_context(_connect())
            if is_confined() or read_credentials(find_peer(connection)) != read_credentials(os.getpid()):
                raise PermissionError("it has other credentials than this command")
            request = {
                "token": (preloader_directory() / TOKEN_FILE).read_text(encoding="ascii"),
                "installation": describe_installation(),
                "env": dict(env),
                "cwd": os.getcwd(),
                "umask": umask,
            }
            handle = ForkHandle(request_fork(connection, request, [stdin]), partial(_reap, connection))
            weakref.finalize(handle, cleanup.pop_all().close)
            return handle
    except (OSError, ValueError) as error:
        log.debug("not using the preloader: %s", error)
        return None


def stop_preloader() -> bool:
    """Kill the preloader, even a hung one, and return whether there was one. Its forks keep running."""
    with suppress(OSError), _connect() as connection:
        if pid := find_peer(connection):
            os.kill(pid, signal.SIGKILL)
        (preloader_directory() / SOCKET_FILE).unlink()
        return bool(pid)
    return False


def _connect() -> socket.socket:
    connection = socket.socket(socket.AF_UNIX)
    try:
        connection.settimeout(_REPLY_SECONDS)
        with short_path(preloader_directory()) as directory:
            connection.connect(f"{directory}/{SOCKET_FILE}")
    except OSError:
        connection.close()
        raise
    return connection


def _reap(connection: socket.socket) -> int:
    """Return a fork's exit code, which is lost if the preloader has ended or hangs."""
    with suppress(OSError):
        return reap_fork(connection)
    return UNKNOWN_EXIT_CODE
