"""Connect a program's standard input and output to named pipes, leaving its standard error on the terminal.

The PTY host therefore starts, limits and kills such a program like any other agent.
"""

import asyncio
import errno
import os
import stat
from contextlib import ExitStack
from io import FileIO
from pathlib import PurePath
from typing import Any

MAX_MESSAGE_BYTES = 32 * 1024 * 1024
_REDIRECT_SCRIPT = 'pipes=$1; shift; exec "$@" <"$pipes/acp-in" >"$pipes/acp-out"'


def redirect_command(argv: tuple[str, ...], directory: PurePath) -> tuple[str, ...]:
    """Wrap the command so that it uses the pipes in `directory`."""
    return ("/bin/sh", "-c", _REDIRECT_SCRIPT, "sh", str(directory), *argv)


def create_pipes(directory: PurePath, cleanup: ExitStack, *, uid: int | None) -> tuple[FileIO, FileIO]:
    """Create the pipes for the agent's user, and return the worker's non-blocking ends. Raises OSError.

    Both ends of each pipe stay open here, so nothing fails before the program has started. The reader never sees EOF.
    """
    for name in ("acp-in", "acp-out"):
        os.mkfifo(directory / name, 0o600)
    incoming = _open_fifo(directory / "acp-out", "r+", cleanup)
    _open_fifo(directory / "acp-in", "r", cleanup)
    outgoing = _open_fifo(directory / "acp-in", "w", cleanup)
    if uid is not None:
        for pipe in (incoming, outgoing):
            os.fchown(pipe.fileno(), uid, -1)
    return incoming, outgoing


async def open_streams(
    incoming: FileIO, outgoing: FileIO, cleanup: ExitStack
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Return the worker's ends of the pipes as streams. Raises OSError."""
    loop, reader = asyncio.get_running_loop(), _BoundedReader(MAX_MESSAGE_BYTES)
    receiving, _ = await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), incoming)
    cleanup.callback(receiving.close)
    sending, protocol = await loop.connect_write_pipe(asyncio.streams.FlowControlMixin, outgoing)
    cleanup.callback(sending.abort)
    return reader, asyncio.StreamWriter(sending, protocol, None, loop)


def _open_fifo(path: PurePath, mode: str, cleanup: ExitStack) -> FileIO:
    def opener(name: str, flags: int) -> int:
        return os.open(name, flags & os.O_ACCMODE | os.O_NONBLOCK | os.O_NOFOLLOW)

    pipe = cleanup.enter_context(FileIO(path, mode, opener=opener))
    if not stat.S_ISFIFO(os.fstat(pipe.fileno()).st_mode):
        raise OSError(errno.EINVAL, "not a named pipe", str(path))
    return pipe


class _BoundedReader(asyncio.StreamReader):
    """Ends the stream at an oversized line, which the protocol library would otherwise buffer without limit."""

    async def readuntil(self, separator: Any = b"\n") -> bytes:
        try:
            return await super().readuntil(separator)
        except asyncio.LimitOverrunError:
            return b""
