"""Match patterns in a terminal's bounded output buffer using pexpect.

Patterns are RE2 objects passed to `expect_list`, because a backtracking regex could hold the GIL and stall every worker
thread. pexpect measures timeouts with the wall clock, so waits are split into short slices under a monotonic deadline.
"""

import codecs
import io
import time
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Protocol

import pexpect
from pexpect.spawnbase import SpawnBase
lazy import re2  # with the C++ runtime, it takes 2.5 MiB

from oah.errors import InvalidRequest
from oah.ports.terminal import Terminal

UNMATCHED_CHARACTERS = 262144
"""Limit on buffered unmatched text, which pexpect would otherwise keep indefinitely."""
SEARCH_WINDOW = 32768
"""Trailing characters that pexpect searches. A read must fit in the window, so it is twice the read size."""
SLICE_SECONDS = 0.25
"""Maximum wait before the caller rechecks cancellation, process exit and deadlines."""
_READ_SIZE = 16384


class Listener(Protocol):
    """Receiver of decoded terminal output."""

    def write(self, text: str) -> object: ...

    def flush(self) -> object: ...


if TYPE_CHECKING:  # SpawnBase is generic only in the type stubs
    _Base = SpawnBase[str]
else:
    _Base = SpawnBase


class BufSpawn(_Base):
    """A pexpect spawn that reads a Terminal."""

    _before: io.StringIO
    _decoder: codecs.IncrementalDecoder

    def __init__(self, terminal: Terminal) -> None:
        super().__init__(
            timeout=SLICE_SECONDS,
            maxread=_READ_SIZE,
            searchwindowsize=SEARCH_WINDOW,
            encoding="utf-8",
            codec_errors="replace",
        )
        self.delayafterread = None
        self.terminal = terminal

    def read_nonblocking(self, size: int = 1, timeout: float | None = None) -> str:
        """Return decoded output, or raise pexpect's TIMEOUT or EOF."""
        if timeout == -1:
            timeout = self.timeout
        if self._before.tell() > UNMATCHED_CHARACTERS:
            kept = self._before.getvalue()[-UNMATCHED_CHARACTERS // 2 :]
            self._before = io.StringIO()
            self._before.write(kept)
        data = self.terminal.read(_READ_SIZE, None if timeout is None else timedelta(seconds=max(timeout, 0)))
        if data is None:
            raise pexpect.TIMEOUT("read timed out")
        if not data:
            self.flag_eof = True
            raise pexpect.EOF("end of terminal output")
        text = self._decoder.decode(data, final=False)
        if self.logfile_read is not None:
            self.logfile_read.write(text)
        return text

    def isalive(self) -> bool:
        return not self.flag_eof


class Match:
    """The index and groups of the pattern that matched."""

    __slots__ = ("groups", "index")

    def __init__(self, index: int, groups: tuple[str | None, ...]) -> None:
        self.index, self.groups = index, groups


class TerminalEof:
    """Result indicating that every process has closed the terminal."""


def compile_re2(pattern: str) -> Any:
    """Compile an RE2 pattern. Raises InvalidRequest `invalid_profile` if RE2 rejects it."""
    options = re2.Options()
    options.log_errors = False
    try:
        return re2.compile(pattern, options)
    except re2.error as error:
        reason = error.args[0].decode() if error.args and isinstance(error.args[0], bytes) else str(error)
        raise InvalidRequest(f"pattern {pattern!r}: {reason}", code="invalid_profile") from None


class Matcher:
    """Wait for patterns in terminal output."""

    def __init__(self, terminal: Terminal) -> None:
        self._spawn = BufSpawn(terminal)

    def set_listener(self, listener: Listener | None) -> None:
        """Set the output listener and pass it any text already read beyond the last match."""
        self._spawn.logfile_read = listener
        if listener is not None and self._spawn.buffer:
            listener.write(self._spawn.buffer)

    def expect(self, patterns: list[Any], *, seconds: float = SLICE_SECONDS) -> Match | TerminalEof | None:
        """Wait up to one slice for a match or EOF. Return None on timeout, keeping the text for the next call."""
        end = time.monotonic() + min(seconds, SLICE_SECONDS)
        while True:
            left = max(0.0, end - time.monotonic())
            index = self._spawn.expect_list([*patterns, pexpect.EOF, pexpect.TIMEOUT], timeout=left)
            if index < len(patterns):
                found: Any = self._spawn.match
                return Match(index, found.groups())
            if index == len(patterns):
                return TerminalEof()
            if time.monotonic() >= end:
                return None
