"""The preloader's process. See `oah.cli.preloader`."""

import os
import secrets
import signal
import socket
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import Any

from oah.adapters.agents.host_client.hardening import make_undumpable
from oah.cli.preloader.fork_server import ForkServer, become, preload
from oah.cli.preloader.link import SOCKET_FILE, TOKEN_FILE, describe_installation, preloader_directory, stop_preloader
from oah.cli.preloader.loaded_code import LoadedCode
from oah.cli.preloader.messages import receive, send
from oah.cli.preloader.rights import find_peer, is_confined, read_rights
from oah.cli.preloader.title import set_title
from oah.files import locks
from oah.files.atomic import write_atomic
from oah.files.short_paths import short_path
lazy from oah.adapters.agents.host.sandbox.mechanisms import remember_namespaces

IDLE_LIFE = timedelta(hours=8)
TITLE = "oah-preloader"
_SERVER_MODULES = (
    "oah.adapters.agents.direct.connect",
    "oah.adapters.agents.protocol.agent",
    "oah.adapters.rq.queue",
    "oah.bootstrap.session_worker",
    "oah.cli.supervisor.private_start",
)
"""The modules that the preloader imports. An import must read no settings, leave nothing open and start no thread."""
_READ_LATER = ("PATH", "USER", "LOGNAME", "XDG_RUNTIME_DIR", "XDG_STATE_HOME")
"""The environment variables in which a caller may differ from the preloader.

All others must be equal, because the interpreter or an import may already have read them.
"""
_REQUEST_SECONDS = 10


def leave_preloader() -> None:
    """Load the server's code, and leave a copy of this process behind as the preloader if the command asks for one.

    The command's first byte on standard input is that request. This function returns in the original process, and again
    in each server that the preloader forks.
    """
    started_ns = time.time_ns()
    variables = _read_initial_environment()
    is_loaded = _load_server()
    if os.read(0, 1) != b"1" or not is_loaded:
        return
    with suppress(OSError):  # The server needs no preloader.
        if child := os.fork():
            os.waitpid(child, 0)
            return
        is_server = False
        try:
            # As a child of the server, the preloader would be taken for an agent's orphan.
            is_server = not os.fork() and _run_preloader(started_ns, variables)
        finally:
            if not is_server:
                os._exit(0)


def _load_server() -> bool:
    """Load the code, and return whether this process can safely be copied."""
    try:
        preload(_SERVER_MODULES)
        remember_namespaces()
    except Exception:  # noqa: BLE001 - the server meets the same error, and reports it to its command
        return False
    return threading.active_count() == 1


def _run_preloader(started_ns: int, variables: Mapping[str, str]) -> bool:
    """Serve requests. Return True in each fork that has become a server, and False at the end of any other process."""
    os.setsid()
    os.chdir("/")
    with open(os.devnull, "rb") as nothing:
        os.dup2(nothing.fileno(), 0)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # The first command's caller may ignore it.
    make_undumpable()
    set_title(TITLE)
    code = LoadedCode()
    if is_confined() or code.has_changed_since(started_ns):
        return False
    return Preloader(preloader_directory(), code, variables).serve()


class Preloader:
    """Listens on the preloader's socket, and forks a private server for each command that asks for one.

    The constructor stops any earlier preloader. It raises OSError, also if the projects' directory does not exist.
    """

    def __init__(self, directory: Path, code: LoadedCode, variables: Mapping[str, str]) -> None:
        self._variables = variables
        self._code = code
        self._token = secrets.token_hex(32)
        self._socket_file = directory / SOCKET_FILE
        self._listener = socket.socket(socket.AF_UNIX)
        self._used_at = _read_boot_seconds()
        directory.mkdir(mode=0o700, exist_ok=True)
        with locks.locked_directory(directory), short_path(directory) as short:
            stop_preloader()
            write_atomic(directory / TOKEN_FILE, self._token, mode=0o600, durable=False)
            self._socket_file.unlink(missing_ok=True)
            self._listener.bind(f"{short}/{SOCKET_FILE}")
            self._listener.listen()
            self._bound = self._socket_file.stat()

    def serve(self) -> bool:
        """Return True in each fork that has become a server, and False at the end of any other process."""
        connection = ForkServer(self._listener, self._accept).serve(self.should_end)
        return connection is not None and self._obey(connection)

    def should_end(self) -> bool:
        """Return whether the preloader has been idle for too long, or has lost its installation or its socket."""
        if _read_boot_seconds() - self._used_at >= IDLE_LIFE.total_seconds() or not self._code.is_installed():
            return True
        try:
            return not os.path.samestat(self._socket_file.stat(), self._bound)
        except OSError:
            return True

    def _accept(self) -> socket.socket:
        self._used_at = _read_boot_seconds()
        return self._listener.accept()[0]

    def _obey(self, connection: socket.socket) -> bool:
        """Turn this fork into the caller's server and return True, or refuse the request and return False."""
        connection.settimeout(_REQUEST_SECONDS)
        if (received := receive(connection)) is None:
            return False
        request, descriptors = received
        if reason := self._find_objection(find_peer(connection), request):
            send(connection, {"refused": reason})
            return False
        os.umask(request["umask"])
        become(connection, request, {0: descriptors[0]})
        return True

    def _find_objection(self, caller: int, request: Mapping[str, Any]) -> str | None:
        try:
            own, theirs = read_rights(os.getpid()), read_rights(caller)
        except OSError:
            return "the caller's rights cannot be read"
        if different := [name for name in own if own[name] != theirs[name]]:
            return f"the caller differs in: {', '.join(different)}"
        if not secrets.compare_digest(str(request.get("token")).encode(), self._token.encode()):
            return "the token is wrong"
        if request["installation"] != describe_installation() or not self._code.is_current():
            return "the caller has other code"
        if _select_loaded_variables(request["env"]) != _select_loaded_variables(self._variables):
            return "the caller's interpreter has other variables"
        return None


def _read_initial_environment() -> dict[str, str]:
    """Return the variables that the command has passed. Python adds `LC_CTYPE` to `os.environ` in the C locale."""
    with suppress(OSError):
        entries = os.fsdecode(Path("/proc/self/environ").read_bytes()).split("\0")
        return dict(entry.split("=", 1) for entry in entries if entry)
    return dict(os.environ)


def _select_loaded_variables(env: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in env.items() if name not in _READ_LATER}


def _read_boot_seconds() -> float:
    """Return a time that also passes while the machine sleeps."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)
