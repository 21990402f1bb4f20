"""Record which worker process last started on a disk, so that copies of that disk can be told apart."""

import contextlib
from pathlib import Path

from oah.files.atomic import write_atomic


class StartStamp:
    """A file beside a disk's storage ID. Workers that share the disk read the same value, and copies do not."""

    def __init__(self, root: Path, worker_id: str) -> None:
        self._path = root / ".last-start"
        self._worker_id = worker_id
        self._is_written = False

    def read(self) -> str | None:
        """Return the ID of the worker that started last, after recording this one. Return None if the disk fails."""
        with contextlib.suppress(OSError):
            if not self._is_written:
                write_atomic(self._path, self._worker_id, durable=False)
                self._is_written = True
            return self._path.read_text(errors="replace") or None
        return None
