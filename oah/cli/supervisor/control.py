"""The socket to the supervisor of a data directory: `oah up` or an idle private server.

Provider keys pass only through this socket, and only between processes of one user. A command also proves that it can
read the data directory, because some sandboxes hide files but not sockets. Each message is one line of JSON.
"""

from __future__ import annotations

import json
import os
import secrets
import socket
import struct
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from oah.cli.supervisor.session_workers import WorkerRequest
from oah.errors import AgentError, Unavailable
from oah.files.atomic import write_atomic

if TYPE_CHECKING:
    from oah.cli.supervisor.session_workers import SessionWorker

SOCKET_FILE = "supervisor.sock"
_TOKEN_FILE = "supervisor.token"
_REPLY_SECONDS = 180


class Supervisor(Protocol):
    """The operations that a supervisor offers to commands. Each is called in the connection's own thread."""

    def describe(self) -> Mapping[str, Any]:
        """Wait until the API is ready, and return its `url` and the supervisor's `fingerprint`. Raises Unavailable."""

    def acquire(self, request: WorkerRequest) -> SessionWorker | None:
        """Return a ready worker, or None if the shared workers serve the session. Raises Unavailable."""

    def read_secrets(self, session_id: str) -> Mapping[str, str]:
        """Return the user's secrets for a session, or none. Raises AgentError or Unavailable."""

    def release(self, worker: SessionWorker, *, finished: bool) -> None:
        """End the use of a worker. `finished` is false if the command was killed."""

    def attend(self, session_id: str | None) -> None:
        """Keep working after the command has left, for one session or with None for all. Raises Unavailable."""

    def shut_down(self, *, interrupt: bool) -> bool:
        """Begin to stop. With `interrupt`, do not wait for unattended runs, and return whether there are any."""


@contextmanager
def _short_path(data_dir: Path) -> Iterator[str]:
    """Yield a name for the directory that fits a socket address."""
    descriptor = os.open(data_dir, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{descriptor}"
    finally:
        os.close(descriptor)


def _is_own(connection: socket.socket) -> bool:
    _, uid, _ = struct.unpack("iII", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return bool(uid == os.geteuid())


def listen(data_dir: Path) -> socket.socket:
    """Create the socket in place of any earlier one. Raises OSError."""
    listener = socket.socket(socket.AF_UNIX)
    try:
        with _short_path(data_dir) as directory:
            write_atomic(Path(directory, _TOKEN_FILE), secrets.token_hex(32), mode=0o600, durable=False)
            new = Path(directory, f"supervisor.{secrets.token_hex(4)}")
            listener.bind(str(new))
            new.chmod(0o600)
            listener.listen()
            new.replace(new.with_name(SOCKET_FILE))
    except OSError:
        listener.close()
        raise
    return listener


def read_token(data_dir: Path) -> str:
    """Return the token of the latest supervisor, or an empty text if there is none."""
    try:
        return (data_dir / _TOKEN_FILE).read_text(encoding="ascii", errors="replace")
    except OSError:
        return ""


class ControlServer:
    """Answers commands in background threads. `commands` is the number that are connected."""

    def __init__(
        self, listener: socket.socket, token: str, supervisor: Supervisor, on_leave: Callable[[], None]
    ) -> None:
        self._listener, self._token, self._supervisor, self._on_leave = listener, token, supervisor, on_leave
        self._lock = threading.Lock()
        self._accepting = True
        self._watchers: list[socket.socket] = []
        self.commands = 0
        threading.Thread(target=self._accept, name="control", daemon=True).start()

    def close(self) -> None:
        """Refuse further commands. Afterwards, `commands` only falls."""
        with self._lock, suppress(OSError):
            self._accepting = False
            self._listener.shutdown(socket.SHUT_RDWR)

    def refuse_commands(self) -> None:
        """Like `close`, but keep answering workers, which may have claimed a run already."""
        with self._lock:
            self._accepting = False

    def _accept(self) -> None:
        with suppress(OSError), self._listener:
            while True:
                connection, _ = self._listener.accept()
                threading.Thread(target=self._admit, args=(connection,), name="command", daemon=True).start()

    def _admit(self, connection: socket.socket) -> None:
        with suppress(OSError, ValueError), closing(_Channel(connection)) as channel:
            greeting = channel.receive()
            token = str(greeting.get("token")).encode()
            if not (_is_own(connection) and secrets.compare_digest(token, self._token.encode())):
                return
            if "secrets_of" in greeting:
                self._answer_worker(channel, str(greeting["secrets_of"]))
                return
            with self._lock:
                if not self._accepting:
                    return
                self.commands += 1
            try:
                self._answer(channel)
            except Unavailable as error:
                channel.send(error=error.message, hint=error.hint)
            finally:
                self._on_leave()
                with self._lock:
                    self.commands -= 1

    def _answer_worker(self, channel: _Channel, session_id: str) -> None:
        try:
            channel.send(secrets=self._supervisor.read_secrets(session_id))
        except (AgentError, Unavailable) as error:
            channel.send(error=error.message, hint=error.hint, final=isinstance(error, AgentError))

    def _answer(self, channel: _Channel) -> None:
        channel.send(**self._supervisor.describe())
        message = self._receive_request(channel)
        if "serve" in message:
            worker, finished = self._supervisor.acquire(WorkerRequest(**message["serve"])), False
            try:
                channel.send(ready=True)
                finished = "done" in self._receive_request(channel)
            finally:
                if worker is not None:
                    self._supervisor.release(worker, finished=finished)
        elif "stop" in message:
            self._watchers.append(channel.socket.dup())  # The command sees this close when the process exits.
            interrupted = self._supervisor.shut_down(interrupt=bool(message.get("interrupt")))
            channel.send(stopping=True, interrupted=interrupted)

    def _receive_request(self, channel: _Channel) -> dict[str, Any]:
        """Answer `attend`, which a command may send at any time, and return the next other message."""
        while "attend" in (message := channel.receive()):
            self._supervisor.attend(message["attend"])
            channel.send(attending=True)
        return message


class _Channel:
    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection
        self._lines = connection.makefile("rb")

    def send(self, **fields: Any) -> None:
        self.socket.sendall(json.dumps(fields).encode() + b"\n")

    def receive(self) -> dict[str, Any]:
        """Return the next message, or an empty one if the other side has closed the connection."""
        return dict(json.loads(self._lines.readline() or "{}"))

    def close(self) -> None:
        self._lines.close()
        self.socket.close()


class SupervisorLink:
    """A command's connection to a supervisor, which keeps a private server running.

    Attributes:
        url: The API's base URL.
        fingerprint: Identifies a private server's version and settings. None for `oah up`.
        has_workers: Whether the supervisor is meant to run agents on this machine.
        repositories: The directories in which the shared workers may create worktrees.
    """

    def __init__(self, channel: _Channel, greeting: Mapping[str, Any]) -> None:
        self._channel = channel
        self.url = str(greeting["url"])
        self.fingerprint: str | None = greeting.get("fingerprint")
        self.has_workers = bool(greeting.get("has_workers", True))
        self.repositories = [Path(each) for each in greeting.get("repositories", ()) if os.path.isabs(each)]

    @classmethod
    def connect(cls, data_dir: Path) -> SupervisorLink | None:
        """Return a link if this user runs a supervisor on the directory. Raises Unavailable if its API failed."""
        channel, link = _Channel(socket.socket(socket.AF_UNIX)), None
        try:
            with suppress(OSError, ValueError):
                if _connect(channel.socket, data_dir):
                    channel.send(token=read_token(data_dir))
                    greeting = _check(channel.receive())
                    link = cls(channel, greeting) if "url" in greeting else None
        finally:
            if link is None:
                channel.close()
        return link

    def serve(self, request: WorkerRequest) -> None:
        """Get a ready worker until `close`. Raises Unavailable."""
        with suppress(OSError):
            self._channel.send(serve=asdict(request))
            if _check(self._channel.receive()):
                return
        raise Unavailable("the server stopped before the session's worker was ready", hint="run the command again")

    def attend(self, session_id: str | None) -> None:
        """Make a private server keep working after `close`, for one session or for all. Raises Unavailable."""
        with suppress(OSError):
            self._channel.send(attend=session_id)
            if _check(self._channel.receive()):
                return
        raise Unavailable("the private server has stopped", hint="run the command again")

    def stop(self, *, wait: bool) -> bool:
        """Stop the supervisor, and return whether that interrupted a run.

        A private server first lets its other commands finish. Without `wait`, its unattended runs finish too.
        """
        reply = {}
        with suppress(OSError):
            self._channel.send(stop=True, interrupt=wait)
            self._channel.socket.settimeout(None if wait else _REPLY_SECONDS)
            reply = self._channel.receive()
            while wait and self._channel.receive():
                pass
        self._channel.close()
        return bool(reply.get("interrupted"))

    def close(self) -> None:
        """Report that the command has finished."""
        with suppress(OSError):
            self._channel.send(done=True)
        self._channel.close()


def request_secrets(data_dir: Path, session_id: str) -> Mapping[str, str]:
    """Return a session's secrets from this user's supervisor, or none without one. Raises AgentError or Unavailable."""
    with closing(_Channel(socket.socket(socket.AF_UNIX))) as channel:
        if not _connect(channel.socket, data_dir):
            return {}
        reply = {}
        with suppress(OSError, ValueError):
            channel.send(token=read_token(data_dir), secrets_of=session_id)
            reply = channel.receive()
    if reply.get("final"):
        raise AgentError(reply["error"], code="secret_missing", hint=reply["hint"])
    if "secrets" not in _check(reply):
        raise Unavailable(f"the supervisor did not send the user's settings for session {session_id}")
    return dict(reply["secrets"])


def _connect(connection: socket.socket, data_dir: Path) -> bool:
    """Return whether a supervisor of this user has accepted the connection."""
    with suppress(OSError), _short_path(data_dir) as directory:
        connection.settimeout(_REPLY_SECONDS)
        connection.connect(f"{directory}/{SOCKET_FILE}")
        return _is_own(connection)
    return False


def _check(reply: dict[str, Any]) -> dict[str, Any]:
    if "error" in reply:
        raise Unavailable(reply["error"], hint=reply.get("hint"))
    return reply
