"""Change the command line that `ps` shows. A fork would otherwise show the project of the first server."""

import ctypes
import os
from contextlib import suppress
from pathlib import Path

PADDING = "." * 300
"""An argument that reserves room for a title, which cannot be longer than the original command line."""
_ARGUMENT_FIELDS = slice(45, 47)
"""The positions of `arg_start` and `arg_end` in `stat`, counted from the state."""


def set_title(title: str) -> None:
    """Overwrite this process's arguments, of which Python has its own copy."""
    with suppress(OSError, ValueError):
        start, end = map(int, Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[_ARGUMENT_FIELDS])
        if end > start + 1:
            # If the last byte is not NUL, the kernel shows only the text up to the first NUL.
            text = os.fsencode(title)[: end - start - 2].ljust(end - start - 1, b"\0") + b" "
            ctypes.memmove(start, text, len(text))
