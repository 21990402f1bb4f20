"""A local copy of a directory's last manifest, with a signature per entry, so that unchanged files are not read."""

from __future__ import annotations

import contextlib
import hashlib
import os
import stat
import time
from collections.abc import Iterator
from pathlib import Path
from typing import IO

from oah.adapters.homes.layout import sidecar

NO_SIGNATURE = "-"
_SECOND_NS = 10**9
_CLOCK_TICK_NS = 20 * 10**6


def signature(path: str, status: os.stat_result) -> str:
    """Return a value that changes whenever the entry does."""
    content = (
        "" if stat.S_ISDIR(status.st_mode) else (status.st_size, status.st_ino, status.st_ctime_ns, status.st_mtime_ns)
    )
    return hashlib.blake2s(os.fsencode(f"{status.st_mode} {content} {path}"), digest_size=12).hexdigest()


def is_recent(status: os.stat_result) -> bool:
    """Return whether a file could change again without getting a new timestamp."""
    resolution = _CLOCK_TICK_NS if status.st_ctime_ns % _SECOND_NS else 2 * _SECOND_NS
    return time.time_ns() - status.st_ctime_ns < resolution


def index_path(directory: Path) -> Path:
    """Return the location of a directory's index."""
    return sidecar(directory, "index")


def read_index(path: Path) -> Iterator[tuple[str, str]]:
    """Yield signatures with their manifest lines. Lines that a power failure has damaged are skipped."""
    with contextlib.suppress(FileNotFoundError), path.open(encoding="latin-1") as file:
        for row in file:
            if row.endswith("]\n") and "\0" not in row:
                entry_signature, _, line = row[:-1].partition(" ")
                yield entry_signature, line


class IndexWriter:
    """Writes an index that replaces the directory's current one on `commit`.

    Errors only leave the index incomplete, because a save must succeed on a full disk.
    """

    def __init__(self, directory: Path) -> None:
        self._path, self._draft = index_path(directory), sidecar(directory, "index-new")
        self._file: IO[str] | None = None
        self.clear()

    def clear(self) -> None:
        """Start again with an empty index."""
        self.close()
        with contextlib.suppress(OSError):
            self._file = os.fdopen(os.open(self._draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w")

    def add(self, entry_signature: str, line: str) -> None:
        """Add a manifest line."""
        if self._file is not None:
            try:
                self._file.write(f"{entry_signature} {line}\n")
            except OSError:
                self.close()

    def close(self) -> None:
        """Stop writing."""
        file, self._file = self._file, None
        if file is not None:
            with contextlib.suppress(OSError):
                file.close()

    def commit(self) -> None:
        """Replace the current index."""
        self.close()
        with contextlib.suppress(OSError):
            self._path.unlink(missing_ok=True)  # ext4 would flush a file that is renamed over another
            self._draft.rename(self._path)
