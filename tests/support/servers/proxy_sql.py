"""PostgreSQL proxy that cuts or stalls a connection at COMMIT."""

import socket
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from enum import StrEnum
from pathlib import Path

from psycopg.conninfo import conninfo_to_dict, make_conninfo

_COMMIT = b"COMMIT\0"


class AtCommit(StrEnum):
    """What the proxy does with the next COMMIT."""

    PASS = "pass"
    CUT_BEFORE = "cut_before"
    """The server never receives the COMMIT."""
    CUT_AFTER = "cut_after"
    """The server commits, but the client gets no reply."""
    STALL = "stall"
    """The client is cut at once, the server sees the COMMIT when ``release`` is called."""


class CommitProxy:
    """Proxy reachable at `url`. `at_commit` applies only to the next COMMIT."""

    def __init__(self, url: str, directory: Path) -> None:
        parts = conninfo_to_dict(url)
        self._target = f"{parts['host']}/.s.PGSQL.{parts.get('port') or 5432}"
        self.url = "postgresql://?" + "&".join(
            f"{name}={value}" for name, value in {**parts, "host": str(directory), "port": "5432"}.items()
        )
        self.conninfo = make_conninfo(**{**parts, "host": str(directory), "port": "5432"})  # type: ignore[arg-type]
        self.at_commit = AtCommit.PASS
        self._released = threading.Event()
        self._open: list[socket.socket] = []
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(str(directory / ".s.PGSQL.5432"))
        self._listener.listen()
        threading.Thread(target=self._accept, daemon=True).start()

    def release(self) -> None:
        """Let a stalled COMMIT reach the server."""
        self._released.set()

    def close(self) -> None:
        """End the listener and every connection."""
        for end in [self._listener, *self._open]:
            _end(end)

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                server = socket.socket(socket.AF_UNIX)
                server.connect(self._target)
                self._open += [client, server]
                cut_reply = threading.Event()
                threading.Thread(target=self._to_server, args=(client, server, cut_reply), daemon=True).start()
                threading.Thread(target=_to_client, args=(client, server, cut_reply), daemon=True).start()

    def _to_server(self, client: socket.socket, server: socket.socket, cut_reply: threading.Event) -> None:
        with suppress(OSError):
            while data := client.recv(65536):
                if _COMMIT in data and self.at_commit is not AtCommit.PASS:
                    action, self.at_commit = self.at_commit, AtCommit.PASS
                    if action is not AtCommit.CUT_AFTER:
                        self._withhold(data, client, server, action)
                        return
                    cut_reply.set()
                server.sendall(data)
        _end(server)

    def _withhold(self, data: bytes, client: socket.socket, server: socket.socket, action: AtCommit) -> None:
        _end(client)
        if action is AtCommit.STALL:
            self._released.wait(30)
            server.sendall(data)
            return  # The other thread discards the reply. The socket is closed later.
        _end(server)


def _to_client(client: socket.socket, server: socket.socket, cut_reply: threading.Event) -> None:
    """Forward replies. After `cut_reply`, disconnect the client once the server has confirmed the COMMIT."""
    with suppress(OSError):
        while (data := server.recv(65536)) and not (cut_reply.is_set() and _COMMIT in data):
            with suppress(OSError):
                client.sendall(data)
    _end(client)


def _end(end: socket.socket) -> None:
    with suppress(OSError):
        end.shutdown(socket.SHUT_RDWR)
    end.close()


@contextmanager
def commit_proxy(url: str) -> Iterator[CommitProxy]:
    """Run a proxy for `url` in a directory short enough for a socket path."""
    with tempfile.TemporaryDirectory(prefix="oah-px-") as directory:
        proxy = CommitProxy(url, Path(directory))
        try:
            yield proxy
        finally:
            proxy.release()
            proxy.close()
