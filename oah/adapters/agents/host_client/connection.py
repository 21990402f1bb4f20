"""Launch a PTY host process, exchange messages with it and detect its exit."""

import array
import contextlib
import faulthandler
import itertools
import marshal
import os
import select
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import oah
from oah.adapters.agents.host.pidfd import open_pidfd_if_supported
from oah.adapters.agents.host.sandbox.network import MAX_LISTENERS
from oah.adapters.agents.host.watchdog import DUMP_SIGNAL
from oah.adapters.agents.terminal.io import TerminalReader
from oah.errors import AgentError, Unavailable
from oah.files.descriptors import restore_limit

MAX_REQUEST = 262144
"""Maximum bytes per request, which must fit in one SEQPACKET message.

Default socket buffers reject 220,000 bytes, so `_launch` enlarges them.
"""
MAX_STRING = 131072
"""Maximum bytes per argument or environment entry (Linux's MAX_ARG_STRLEN)."""
READY_SECONDS = 10.0
SEND_SECONDS = 2.0
_MAX_REPLY_BYTES = 65536
type ReplyHandler = Callable[[tuple[Any, ...], list[int]], Any]
_BOOTSTRAP_CODE = (
    "import sys; sys.path.append(sys.argv[1]); from oah.adapters.agents.host.main import main; main(sys.argv[2:])"
)


class Connection:
    """Connection to one PTY host process.

    `on_message` runs in the reader thread. `on_gone` runs once, in the thread that detects the loss of the host.
    """

    def __init__(
        self,
        *,
        margin_seconds: float,
        deadman_enabled: bool,
        kills_worker: bool,
        reader: TerminalReader,
        on_message: Callable[[tuple[Any, ...]], None],
        on_gone: Callable[[Connection, str], None],
    ) -> None:
        self._reader = reader
        self._on_message = on_message
        self._on_gone = on_gone
        self._request_ids = itertools.count(1)
        self._lock = threading.Lock()
        self._pending: dict[int, tuple[Future[Any], ReplyHandler]] = {}
        self._lost_reason: str | None = None
        self._received_at = boottime()
        self.opened = False
        self.recovered = threading.Event()
        """Set by the owner when it has finished killing the processes that this host left behind."""
        self._process, self._socket = _launch(
            margin_seconds=margin_seconds, deadman_enabled=deadman_enabled, kills_worker=kills_worker
        )
        self._pidfd = open_pidfd_if_supported(self._process.pid)

    @property
    def pid(self) -> int:
        """The PID of the host process."""
        return self._process.pid

    @property
    def gone(self) -> bool:
        return self._lost_reason is not None

    def responded_at(self) -> float:
        """Return the last time at which the host was known to work. See ports.terminal.AgentHost."""
        return boottime() if self._has_unread_messages() else self._received_at

    def _has_unread_messages(self) -> bool:
        poller = select.poll()
        try:
            poller.register(self._socket, select.POLLIN)
        except ValueError:  # The socket is closed.
            return False
        return any(events == select.POLLIN for _, events in poller.poll(0))

    def open(self) -> None:
        """Wait until the host is ready, then register it with the reader thread. Raises Unavailable."""
        poller = select.poll()
        poller.register(self._socket, select.POLLIN)
        if not poller.poll(READY_SECONDS * 1000) or self._receive() is None:
            self._lost_reason = "the PTY host did not start"
            self.destroy()
            raise Unavailable(
                f"the PTY host did not start (exit status {self._process.returncode})",
                code="host_lost",
                hint="look for the host's error in the worker's standard error output",
            )
        self._received_at = boottime()
        self.opened = True
        self._reader.watch(self._socket.fileno(), self._read_messages)
        if self._pidfd >= 0:
            self._reader.watch(self._pidfd, lambda: self.mark_lost("the PTY host ended"))

    def mark_lost(self, reason: str) -> None:
        """Stop reading from the host and fail all pending requests with `host_lost`. Idempotent."""
        with self._lock:
            if self._lost_reason is not None:
                return
            self._lost_reason = reason
            waiting, self._pending = [future for future, _ in self._pending.values()], {}
        self._reader.unwatch(self._socket.fileno())
        self._reader.unwatch(self._pidfd)
        for future in waiting:
            future.set_exception(Unavailable(reason, code="host_lost"))
        self._on_gone(self, reason)

    def destroy(self) -> None:
        """Kill the host with SIGKILL, reap it and close the connection. This also works on a stopped host."""
        with contextlib.suppress(OSError):
            self._process.kill()
        self._process.wait()
        self._socket.close()
        if self._pidfd >= 0:
            os.close(self._pidfd)
            self._pidfd = -1

    def wait(self, seconds: float) -> bool:
        """Wait for the host to exit. Return False on timeout."""
        try:
            self._process.wait(seconds)
        except subprocess.TimeoutExpired:
            return False
        return True

    # Sending

    def request(self, answer: ReplyHandler, kind: str, *arguments: Any) -> Future[Any]:
        """Send a numbered request and return a future for its result.

        `answer` converts the reply to the result. It runs in the reader thread before any later message is handled.
        Raises Unavailable `host_lost` or AgentError `spawn_too_large`.
        """
        request_id = next(self._request_ids)
        future: Future[Any] = Future()
        with self._lock:
            if self._lost_reason is not None:
                raise Unavailable(self._lost_reason, code="host_lost")
            self._pending[request_id] = future, answer
        try:
            self.send(kind, request_id, *arguments)
        except BaseException:
            with self._lock:
                self._pending.pop(request_id, None)
            raise
        return future

    def send(self, kind: str, *arguments: Any) -> None:
        """Send a message, waiting up to two seconds for buffer space. Raises Unavailable `host_lost`."""
        data = marshal.dumps((kind, *arguments))
        if len(data) > MAX_REQUEST:
            raise AgentError(f"the request has {len(data)} bytes, the limit is {MAX_REQUEST}", code="spawn_too_large")
        end = time.monotonic() + SEND_SECONDS
        while not self._try_send(data):
            left = end - time.monotonic()
            if left <= 0:
                raise Unavailable("the PTY host is not reading requests", code="host_lost")
            poller = select.poll()
            poller.register(self._socket, select.POLLOUT)
            poller.poll(left * 1000)

    def send_best_effort(self, kind: str, argument: float | Mapping[str, float]) -> None:
        """Send agents' deadlines, or the start time of the worker's latest liveness mark in SQL, without blocking.

        The message is dropped if the host is not reading, because another follows in the next period.
        """
        request_id = next(self._request_ids)
        with contextlib.suppress(Unavailable):
            self._try_send(
                marshal.dumps((kind, request_id, argument if isinstance(argument, float) else dict(argument)))
            )

    def _try_send(self, data: bytes) -> bool:
        if self._lost_reason is not None:
            raise Unavailable(self._lost_reason, code="host_lost")
        try:
            self._socket.send(data)
        except BlockingIOError:
            return False
        except OSError as error:
            raise Unavailable(f"the PTY host is unreachable: {error.strerror}", code="host_lost") from error
        return True

    # Receiving

    def _read_messages(self) -> None:
        for _ in range(64):
            if self._lost_reason is not None:
                return
            received = self._receive()
            if received is None:
                self.mark_lost("the PTY host closed its connection")
                return
            message, fds = received
            if not message:
                return
            self._received_at = boottime()
            self._dispatch(message, fds)

    def _receive(self) -> tuple[tuple[Any, ...], list[int]] | None:
        """Receive a message and its file descriptors. Return an empty message if none is ready, or None at EOF."""
        try:
            data, ancillary, _, _ = self._socket.recvmsg(
                _MAX_REPLY_BYTES, socket.CMSG_SPACE(4 * (1 + MAX_LISTENERS)), socket.MSG_CMSG_CLOEXEC
            )
        except BlockingIOError:
            return (), []
        except OSError:
            return None
        fds = array.array("i")
        for level, kind, payload in ancillary:
            if level == socket.SOL_SOCKET and kind == socket.SCM_RIGHTS:
                fds.frombytes(payload[: len(payload) - len(payload) % fds.itemsize])
        return (marshal.loads(data), list(fds)) if data else None

    def _dispatch(self, message: tuple[Any, ...], fds: list[int]) -> None:
        match message:
            case ("ack", _):
                pass  # Its arrival is all that counts.
            case ("probe",):
                with contextlib.suppress(Unavailable):  # The loss of the host is handled elsewhere.
                    self.send("alive")
            case ("spawned" | "refused" | "signalled" | "counted", request_id, *_):
                self._resolve_request(request_id, message, fds)
            case _:
                self._on_message(message)

    def _resolve_request(self, number: int, message: tuple[Any, ...], fds: list[int]) -> None:
        with self._lock:
            future, on_reply = self._pending.pop(number, (None, None))
        if future is None or on_reply is None:
            for fd in fds:
                os.close(fd)
            return
        try:
            future.set_result(on_reply(message, fds))
        except Exception as error:  # noqa: BLE001 - the future passes it to the requesting thread
            future.set_exception(error)


def boottime() -> float:
    """Return CLOCK_BOOTTIME in seconds."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", 7))


def _launch(
    *, margin_seconds: float, deadman_enabled: bool, kills_worker: bool
) -> tuple[subprocess.Popen[bytes], socket.socket]:
    faulthandler.register(DUMP_SIGNAL, file=2)  # Its handler needs no interpreter lock.
    worker_socket, host_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with host_socket:
        for end in (worker_socket, host_socket):
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2 * MAX_REQUEST)
        fd = host_socket.fileno()
        interpreter = os.path.realpath(sys.executable)
        root = str(Path(oah.__file__).resolve().parent.parent)
        switch = "on" if deadman_enabled else "off"
        arguments = [str(fd), str(os.getpid()), f"{margin_seconds:.6f}", switch, *(["kill"] if kills_worker else [])]
        process = subprocess.Popen(
            [interpreter, "-I", "-S", "-c", _BOOTSTRAP_CODE, root, *arguments],
            pass_fds=[fd],
            cwd="/",
            env={} if deadman_enabled else {"OAH_TESTING_DEADMAN_OFF": os.environ.get("OAH_TESTING_DEADMAN_OFF", "")},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=None,  # inherited, so that a host crash appears in the worker's log
        )
    restore_limit(process.pid)
    worker_socket.settimeout(0)
    return process, worker_socket
