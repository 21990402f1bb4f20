"""Name a directory briefly, because the address of a Unix socket holds only about 100 bytes."""

import hashlib
import os
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

_MAX_TMPDIR_BYTES = 50
"""Chromium adds 46 bytes to TMPDIR for its socket."""


@contextmanager
def short_path(directory: Path) -> Generator[str]:
    """Yield a name for the directory that fits a socket address. Raises OSError."""
    descriptor = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{descriptor}"
    finally:
        os.close(descriptor)


def shorten_tmpdir(tmpdir: str) -> str:
    """Return a path for a TMPDIR that leaves room for a socket's name. If it differs, its parent must be made a link.

    A link keeps the directory on its mount, unlike /tmp itself. All sessions of a data directory need the same link.
    """
    if len(os.fsencode(tmpdir)) <= _MAX_TMPDIR_BYTES:
        return tmpdir
    parent, name = os.path.split(tmpdir)
    return f"/tmp/.oah-{hashlib.sha256(os.fsencode(parent)).hexdigest()[:12]}/{name}"
