"""Worker-side PTY I/O, with one thread that reads all terminals.

The reader never waits for a consumer. When a terminal's buffer is full, it drops and counts the oldest bytes. In
lossless mode it stops reading that terminal instead, so the kernel blocks the program until the consumer catches up.

Writes are non-blocking, chunked and subject to a deadline. Descriptors are read, written and closed only under the
terminal's lock, so a reused descriptor number is never accessed by mistake.
"""

import fcntl
import logging
import os
import re
import select
import struct
import termios
import threading
import time
from collections import deque
from collections.abc import Callable, Generator
from contextlib import contextmanager
from datetime import timedelta

from oah.adapters.agents.terminal.secret_filter import compile_prefilter
from oah.core.dialogue.terminal.ring_buffer import RingBuffer
from oah.core.parsing.secret_mask import RUN_KEY_MASK, MaskedStream, SecretMask
from oah.errors import AgentError
from oah.ports.terminal import OutputSink

BUFFER_BYTES = 1024 * 1024
WRITE_CHUNK_BYTES = 1024
"""Bytes per write. A Linux terminal's input queue holds 4 KiB."""
LINE_BYTES = 4095
"""Maximum line length in canonical mode. The kernel silently drops the excess."""
_READ_SIZE = 65536
_PROMPT_BYTES = 4096
"""Upper bound on the length of a prompt."""
_MAX_READS_PER_EVENT = 16
_POLL_SECONDS = 0.05
_TIOCGPTPEER = 0x5441
"""Linux ioctl that opens the program's side of a PTY from its master."""

_log = logging.getLogger(__name__)


class PtyTerminal:
    """`Terminal` implementation over a PTY master."""

    def __init__(
        self, fd: int, *, buffer_bytes: int = BUFFER_BYTES, lossless: bool = False, mask: SecretMask = RUN_KEY_MASK
    ) -> None:
        os.set_blocking(fd, False)
        self.fd = fd
        self._cap = buffer_bytes
        self._lock = threading.RLock()
        self._filled = threading.Condition(self._lock)
        self._chunks: deque[bytes] = deque()
        self._size = 0
        self._replay_buffer = RingBuffer()
        self._output, self._displayed = MaskedStream(mask, compile_prefilter(mask)), MaskedStream(mask)
        self.bytes_written = 0
        self.position = 0
        """Stream offset after the last consumed byte, counting dropped bytes."""
        self.input_lock = threading.RLock()
        """Held while typing, so that input from the driver and from attached users never interleaves."""
        self.pressed_at = float("-inf")
        """Monotonic time of a user's last key press."""
        self.draft = 0
        """Estimated length of a user's unfinished line, for programs without a visible composer."""
        self.prompt: re.Pattern[bytes] | None = None
        """Pattern of a line-oriented program's prompt, or None if unknown."""
        self._submit_offset: int | None = None
        self._dropped = 0
        self._line_length = 0
        self._ended = False
        self._closed = False
        self._sink: OutputSink | None = None
        self._on_output: Callable[[], None] | None = None
        self._lossless = lossless
        self._paused = False
        self._reader: TerminalReader | None = None

    @property
    def mask(self) -> SecretMask:
        """The secrets that are removed from output before the driver, viewers or the recording receive it."""
        return self._output.mask

    @mask.setter
    def mask(self, mask: SecretMask) -> None:
        if mask is not self.mask:
            with self._lock:
                self._output.mask = self._displayed.mask = mask
                self._output.prefilter = compile_prefilter(mask)

    # Consumer

    def read(self, size: int, timeout: timedelta | None) -> bytes | None:
        end = None if timeout is None else time.monotonic() + timeout.total_seconds()
        with self._filled:
            while not self._chunks and not self._ended:
                left = None if end is None else end - time.monotonic()
                if left is not None and left <= 0:
                    return None
                self._filled.wait(left)
            return self._pop(size)

    def _pop(self, size: int) -> bytes:
        taken: list[bytes] = []
        while self._chunks and size > 0:
            chunk = self._chunks.popleft()
            if len(chunk) > size:
                self._chunks.appendleft(chunk[size:])
                chunk = chunk[:size]
            taken.append(chunk)
            size -= len(chunk)
            self._size -= len(chunk)
        self.position = self._replay_buffer.end - self._size
        if self._size <= self._cap // 2:
            self._set_paused(paused=False)
        return b"".join(taken)

    @contextmanager
    def lossless(self) -> Generator[None]:
        """Apply back-pressure instead of dropping output. The caller must keep reading meanwhile."""
        self._lossless = True
        try:
            yield
        finally:
            with self._lock:
                self._lossless = False
                self._set_paused(paused=False)

    def _set_paused(self, *, paused: bool) -> None:
        if paused == self._paused or self._ended or self._reader is None:
            return
        self._paused = paused
        if paused:
            self._reader.remove(self)
        else:
            self._reader.add(self)

    @property
    def awaiting_prompt(self) -> bool:
        """Whether a line was submitted and the program has not prompted for the next one yet."""
        return self._submit_offset is not None

    def write(
        self, data: bytes, timeout: timedelta, *, stop: Callable[[], bool] = lambda: False, submits: bool = False
    ) -> None:
        """Write input as specified by `Terminal.write`.

        `stop` is polled while the write is blocked and aborts it by returning True. `submits_line` sets
        `awaiting_prompt`.
        """
        with self.input_lock:
            self._write(data, timeout, stop, submits=submits)

    def _write(self, data: bytes, timeout: timedelta, stop: Callable[[], bool], *, submits: bool) -> None:
        self._check_lines(data)
        if submits:
            with self._lock:
                self._submit_offset = self._replay_buffer.end
        end = time.monotonic() + timeout.total_seconds()
        done = 0
        while done < len(data):
            written = self._write_chunk(data[done : done + WRITE_CHUNK_BYTES])
            done += written
            self.bytes_written += written
            if written:
                continue
            left = end - time.monotonic()
            if left <= 0 or stop():
                raise AgentError(
                    f"the program read {done} of {len(data)} bytes within {timeout.total_seconds():g} s",
                    code="agent_not_reading",
                )
            self._wait_writable(min(left, _POLL_SECONDS))

    def _write_chunk(self, piece: bytes) -> int:
        with self._lock:
            if self._closed or self._ended:
                raise AgentError("the terminal is closed", code="agent_gone")
            try:
                return os.write(self.fd, piece)
            except BlockingIOError:
                return 0
            except OSError as error:
                raise AgentError(f"the terminal is gone: {error.strerror}", code="agent_gone") from error

    def _wait_writable(self, seconds: float) -> None:
        with self._lock:
            if self._closed:
                return
            poller = select.poll()
            poller.register(self.fd, select.POLLOUT)
        poller.poll(seconds * 1000)

    def _check_lines(self, data: bytes) -> None:
        """Reject lines that canonical mode would truncate, counting any unfinished line written earlier."""
        if not self.is_canonical():
            self._line_length = 0
            return
        lines = data.replace(b"\r", b"\n").split(b"\n")
        lengths = [len(line) for line in lines]
        lengths[0] += self._line_length
        if max(lengths) > LINE_BYTES:
            raise AgentError(
                f"an input line has {max(lengths)} bytes, but the program reads lines of at most {LINE_BYTES} bytes",
                code="line_too_long",
            )
        self._line_length = lengths[-1]

    def set_output_callback(self, call: Callable[[], None] | None) -> None:
        """Set a callback for new output or EOF, or remove it with None.

        It runs in the reader thread and must not block.
        """
        with self._filled:
            self._on_output = call

    # Viewers

    def display(self, text: str) -> None:
        """Show text to viewers and in the recording. The program and the consumer do not receive it."""
        with self._filled:
            data = self._displayed.feed(text.replace("\n", "\r\n").encode(errors="replace"))
            if self._sink is not None:
                self._sink.feed(data)
            self._replay_buffer.append(data)
            self.position += len(data)
            self._filled.notify_all()

    @property
    def end(self) -> int:
        """Offset of the next output byte."""
        with self._lock:
            return self._replay_buffer.end

    def replay(self, offset: int, limit: int) -> bytes | None:
        """Return recent output from `offset`, consumed or not. Return None if it is no longer buffered."""
        with self._lock:
            return self._replay_buffer.read(offset, limit)

    def oldest_offset(self) -> int:
        """Return the offset of the oldest buffered byte."""
        with self._lock:
            return self._replay_buffer.start

    def wait_for_output(self, offset: int, changed: Callable[[], bool], timeout: timedelta) -> None:
        """Wait for output beyond `offset`, or until `changed` returns True after `notify_waiters`."""
        with self._filled:
            self._filled.wait_for(lambda: self._replay_buffer.end > offset or changed(), timeout.total_seconds())

    def notify_waiters(self) -> None:
        """Wake waiting threads so that they recheck their conditions."""
        with self._filled:
            self._filled.notify_all()

    # Terminal control

    def resize(self, *, rows: int, cols: int) -> None:
        with self._lock:
            if not self._closed:
                fcntl.ioctl(self.fd, termios.TIOCSWINSZ, struct.pack("HHHH", rows, cols, 0, 0))

    def set_output_sink(self, sink: OutputSink | None) -> None:
        with self._lock:
            self._sink = sink

    def is_canonical(self) -> bool:
        return bool(self._local_modes() & termios.ICANON)

    def set_echo(self, *, on: bool) -> None:
        """Turn kernel echo on or off. The program may change the setting again."""
        with self._lock:
            if self._closed:
                return
            try:
                modes = termios.tcgetattr(self.fd)
                modes[3] = modes[3] | termios.ECHO if on else modes[3] & ~termios.ECHO
                termios.tcsetattr(self.fd, termios.TCSANOW, modes)
            except termios.error:
                return

    def _local_modes(self) -> int:
        with self._lock:
            if self._closed:
                return 0
            try:
                return int(termios.tcgetattr(self.fd)[3])
            except termios.error:
                return 0

    def has_blocked_reader(self) -> bool:
        """Return whether a process is blocked reading the terminal, or False if that cannot be determined.

        A blocked reader holds the kernel's read lock, so a non-blocking read of zero bytes fails with EAGAIN.
        """
        with self._lock:
            if self._closed:
                return False
            try:
                peer = fcntl.ioctl(self.fd, _TIOCGPTPEER, os.O_RDONLY | os.O_NOCTTY | os.O_NONBLOCK | os.O_CLOEXEC)
                try:
                    os.read(peer, 0)
                finally:
                    os.close(peer)
            except OSError as error:
                return isinstance(error, BlockingIOError)
            return False

    def has_output_after(self, offset: int) -> bool:
        """Return whether there is output after `offset`, including any that the reader thread has yet to fetch."""
        with self._lock:
            if self._replay_buffer.end != offset:
                return True
            if self._closed:
                return False
            poller = select.poll()  # Unlike FIONREAD, this waits for output that the kernel is still passing on.
            poller.register(self.fd, select.POLLIN)
            return bool(poller.poll(0))

    def foreground_group(self) -> int:
        """Return the terminal's foreground process group, or 0 if there is none."""
        with self._lock:
            if self._closed:
                return 0
            try:
                return os.tcgetpgrp(self.fd)
            except OSError:
                return 0

    def close(self) -> None:
        with self._filled:
            if self._closed:
                return
            self._closed = self._ended = True
            if self._reader is not None:
                self._reader.remove(self)
            os.close(self.fd)
            self._filled.notify_all()

    @property
    def dropped(self) -> int:
        return self._dropped

    @property
    def closed(self) -> bool:
        return self._closed or (self._ended and not self._chunks)

    # Reader thread

    def attach(self, reader: TerminalReader) -> None:
        """Set the reader, from which the terminal removes itself when it pauses or closes."""
        self._reader = reader

    def fill_buffer(self) -> bool:
        """Read a bounded amount of available output into the buffer. Return False at EOF."""
        for _ in range(_MAX_READS_PER_EVENT):
            with self._filled:
                if self._closed:
                    return True
                if self._lossless and self._size >= self._cap:
                    self._set_paused(paused=True)
                    return True
                try:
                    data = os.read(self.fd, _READ_SIZE)
                except BlockingIOError:
                    return True
                except OSError:
                    data = b""
                if masked := self._output.feed(data, final=not data):
                    self._buffer_output(masked)
                if not data:
                    self._ended = True
                    self._notify()
                    return False
        return True

    def _detect_prompt(self, size: int) -> None:
        """Search new output for the prompt before the buffer drops it. The prompt may span several reads."""
        if self._submit_offset is not None and self.prompt is not None:
            begin = max(self._submit_offset, self._replay_buffer.end - size - _PROMPT_BYTES)
            if self.prompt.search(self._replay_buffer.read(begin, size + _PROMPT_BYTES) or b""):
                self._submit_offset = None

    def _buffer_output(self, data: bytes) -> None:
        if self._sink is not None:
            self._sink.feed(data)
        self._replay_buffer.append(data)
        self._detect_prompt(len(data))
        self._chunks.append(data)
        self._size += len(data)
        while self._size > self._cap and not self._lossless:
            dropped = self._chunks.popleft()
            self._size -= len(dropped)
            self._dropped += len(dropped)
        self._notify()

    def _notify(self) -> None:
        self._filled.notify_all()
        if self._on_output is not None:
            self._on_output()


class TerminalReader:
    """One epoll thread that reads terminals or watches other descriptors."""

    def __init__(self, name: str = "terminals") -> None:
        self._epoll = select.epoll()
        self._lock = threading.Lock()
        self._terminals: dict[int, PtyTerminal] = {}
        self._watched: dict[int, Callable[[], None]] = {}
        self._wake = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        self._epoll.register(self._wake, select.EPOLLIN)
        self._stopping = False
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        """Start the reader thread."""
        self._thread.start()

    def stop(self) -> None:
        """Stop the reader thread, leaving the terminals open."""
        self._stopping = True
        os.eventfd_write(self._wake, 1)
        if self._thread.is_alive() and threading.current_thread() is not self._thread:
            self._thread.join()
            self._epoll.close()
            os.close(self._wake)

    def add(self, terminal: PtyTerminal) -> None:
        """Register a terminal to be read until EOF."""
        terminal.attach(self)
        with self._lock:
            if not self._stopping:
                self._terminals[terminal.fd] = terminal
                self._epoll.register(terminal.fd, select.EPOLLIN)

    def watch(self, fd: int, call: Callable[[], None]) -> None:
        """Run `callback` in the reader thread whenever the descriptor is readable."""
        with self._lock:
            self._watched[fd] = call
            self._epoll.register(fd, select.EPOLLIN)

    def unwatch(self, fd: int) -> None:
        """Stop watching a descriptor. Call this before closing it. Idempotent."""
        with self._lock:
            if self._watched.pop(fd, None) is not None:
                self._epoll.unregister(fd)

    def remove(self, terminal: PtyTerminal) -> None:
        """Stop reading a terminal. Idempotent."""
        with self._lock:
            if self._terminals.get(terminal.fd) is terminal:
                del self._terminals[terminal.fd]
                self._epoll.unregister(terminal.fd)

    def _run(self) -> None:
        while not self._stopping:
            for fd, _ in self._epoll.poll():
                if fd == self._wake:
                    continue
                terminal = self._terminals.get(fd)
                if terminal is not None:
                    if not terminal.fill_buffer():
                        self.remove(terminal)
                    continue
                callback = self._watched.get(fd)
                if callback is not None:
                    self._run_callback(callback)

    @staticmethod
    def _run_callback(call: Callable[[], None]) -> None:
        try:
            call()
        except Exception:  # noqa: BLE001 - a failing callback must not stop the reader thread
            _log.exception("an observer in a reader thread failed")
