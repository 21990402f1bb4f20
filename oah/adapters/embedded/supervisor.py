"""Start the embedded Redis server and shut it down once it has had no clients for the idle period.

The supervisor runs as a script in its own Unix session. It uses only the standard library, so it needs little memory
and no environment::

    supervisor.py <socket> <directory> <idle seconds> [<server binary> <server lock descriptor>]

The server inherits the lock descriptor and the supervisor closes its copy. The lock therefore lasts exactly as long as
the server, even if the supervisor dies. Without a binary, the script adopts a server whose supervisor has died. A
second lock allows only one supervisor at a time.

If the directory is moved or deleted, as in a restore, the supervisor kills the server. Connected bus callers would
otherwise keep using a server that no new process can reach.
"""

import fcntl
import os
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress

POLL_SECONDS = 1.0


def main(path: str, directory: str, idle: float, start: tuple[str, int] | None) -> None:
    """Start the server if requested, then monitor it until it exits."""
    for number in (signal.SIGINT, signal.SIGHUP, signal.SIGTSTP):
        signal.signal(number, signal.SIG_IGN)
    lock_path = os.path.join(directory, "keeper.lock")
    adopted_pid = _find_server_pid(path) if start is None else 0
    supervisor_lock = os.open(lock_path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    server = None
    if start is not None:
        binary, lock = start
        server = subprocess.Popen(
            [binary, *_server_arguments(path, directory)], pass_fds=(lock,), stdin=subprocess.DEVNULL, cwd=directory
        )
        os.close(lock)
    try:
        # A supervisor that started the server waits for its predecessor. A replacement exits if another one holds the
        # lock.
        fcntl.flock(supervisor_lock, fcntl.LOCK_EX | (fcntl.LOCK_NB if server is None else 0))
    except BlockingIOError:
        return
    _watch(path, idle, server, adopted_pid, lambda: _is_replaced(lock_path, supervisor_lock))
    if server is not None:
        server.wait()


def count_clients(path: str) -> int | None:
    """Return the number of other connected clients, or None if the server does not respond."""
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
            connection.settimeout(5)
            connection.connect(path)
            connection.sendall(b"INFO clients\r\n")
            response = b""
            while b"connected_clients:" not in response or not response.endswith(b"\r\n"):
                chunk = connection.recv(65536)
                if not chunk or response.startswith(b"-"):
                    return None
                response += chunk
    except OSError:
        return None
    return int(response.split(b"connected_clients:", 1)[1].split(b"\r\n", 1)[0]) - 1


def _find_server_pid(path: str) -> int:
    """Return the PID of the listening process, or 0 if it is unknown or in another PID namespace."""
    with suppress(OSError, AttributeError), socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
        connection.settimeout(5)
        connection.connect(path)
        credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))  # Linux only
        return int(struct.unpack("3i", credentials)[0])
    return 0


def _is_replaced(path: str, descriptor: int) -> bool:
    try:
        return not os.path.samestat(os.stat(path), os.fstat(descriptor))
    except OSError as error:
        return isinstance(error, FileNotFoundError)


def _notify_on_exit(server: subprocess.Popen[bytes]) -> threading.Event:
    exited = threading.Event()

    def wait() -> None:
        server.wait()
        exited.set()

    threading.Thread(target=wait, daemon=True).start()
    return exited


def _watch(
    path: str, idle: float, server: subprocess.Popen[bytes] | None, adopted_pid: int, is_replaced: Callable[[], bool]
) -> None:
    last, unanswered = time.monotonic(), 0
    exited = threading.Event() if server is None else _notify_on_exit(server)
    while unanswered < 10:
        if exited.wait(min(POLL_SECONDS, idle / 4)):
            return
        found = count_clients(path)
        listening_pid = _find_server_pid(path) if server is None else 0
        if is_replaced():
            if (pid := server.pid if server else adopted_pid) > 0:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)  # A clean shutdown would unlink the socket of the next server.
            return
        if server is None and not os.path.exists(path):
            return  # The adopted server has shut down and removed its socket.
        adopted_pid = listening_pid
        unanswered = 0 if found is not None else unanswered + 1
        if found != 0:
            last = time.monotonic()
        elif time.monotonic() - last >= idle:
            shutdown_server(path)
            return


def shutdown_server(path: str) -> None:
    """Shut down the server at `path`, if it is running."""
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
            connection.settimeout(5)
            connection.connect(path)
            connection.sendall(b"SHUTDOWN NOSAVE\r\n")
            connection.recv(1)
    except OSError:
        return  # already stopped


def _server_arguments(path: str, directory: str) -> list[str]:
    """Return server arguments for a private socket, no persistence and no eviction."""
    values = {
        "port": "0",
        "unixsocket": path,
        "unixsocketperm": "700",
        "dir": directory,
        "logfile": os.path.join(directory, "server.log"),
        "save": "",
        "appendonly": "no",
        "databases": "1",
        "maxmemory-policy": "noeviction",
        "daemonize": "no",
    }
    return [word for name, value in values.items() for word in (f"--{name}", value)]


if __name__ == "__main__":
    if os.fork():
        os._exit(0)  # daemonise, so that the caller does not have to reap the supervisor
    os.setsid()
    main(
        sys.argv[1],
        sys.argv[2],
        float(sys.argv[3]),
        (sys.argv[4], int(sys.argv[5])) if len(sys.argv) > 4 else None,
    )
