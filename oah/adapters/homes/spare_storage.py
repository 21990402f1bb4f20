"""Give a worker private directories on one disk, which no crash can leave behind for long.

They are `<root>/.spares/<worker>/<name>`. A worker locks its own directory, and only its memory says what is complete.
Everything else is garbage, including all that a dead worker has left, so a partly written spare is never used.
"""

import contextlib
import logging
import os
import secrets
import threading
from pathlib import Path

from oah.files import locks, trees

log = logging.getLogger(__name__)


def locate_spares(root: Path) -> Path:
    """Return the resolved directory that holds all workers' spares below the root of homes or working directories."""
    return root.resolve() / ".spares"


class SpareStorage:
    """Allocates and deletes one worker's private directories below `root`.

    Thread-safe. Nothing is written to `root` before the first use.
    """

    def __init__(self, root: Path, worker_id: str) -> None:
        self._root = root
        self._worker_id = worker_id
        self._in_use: set[str] = set()
        self._lock = threading.Lock()
        self._sweep_lock = threading.Lock()
        self._descriptor: int | None = None

    def allocate(self) -> Path:
        """Create an empty directory, which is kept until `release`. Raises OSError."""
        with self._lock:
            path = self._own() / secrets.token_hex(8)
            path.mkdir(mode=0o700)
            self._in_use.add(path.name)
        return path

    def release(self, path: Path) -> None:
        """Leave a directory to the next sweep."""
        with self._lock:
            self._in_use.discard(path.name)

    def sweep(self) -> bool:
        """Delete the released directories and those of dead workers. Return whether none is left."""
        with self._sweep_lock:
            try:
                for path in self._list_garbage():
                    trees.remove(path)
            except OSError as error:
                log.warning("cannot delete a spare directory in %s: %s", self._root, error)
                return False
        return True

    def close(self) -> Path | None:
        """Give up the worker's directory, and return it if it has any content."""
        with self._lock:
            if self._descriptor is None:
                return None
            os.close(self._descriptor)
            self._descriptor = None
        with contextlib.suppress(OSError):
            self._path.rmdir()
            return None
        return self._path

    @property
    def _path(self) -> Path:
        return locate_spares(self._root) / self._worker_id

    def _own(self) -> Path:
        """Create and lock the worker's directory, unless it has one. The parent's lock keeps sweeps out meanwhile."""
        path = self._path
        if self._descriptor is not None and path.is_dir():
            return path
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with locks.locked_directory(path.parent):
            path.mkdir(mode=0o700, exist_ok=True)
            if self._descriptor is not None:
                os.close(self._descriptor)
                self._descriptor = None
            self._descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
            locks.lock(self._descriptor, wait=False)
        return path

    def _list_garbage(self) -> list[Path]:
        with self._lock:
            if not self._path.parent.is_dir():
                return []
            with locks.locked_directory(self._path.parent):
                dead = [path for path in self._path.parent.iterdir() if _is_unlocked_directory(path)]
            if not dead and self._descriptor is None:
                return []
            own = self._own()
            for path in filter(own.__ne__, dead):
                # Once it is renamed, no other worker deletes it, and a claim cannot get a partly deleted spare.
                with contextlib.suppress(FileNotFoundError):
                    path.rename(own / secrets.token_hex(8))
            return [path for path in own.iterdir() if path.name not in self._in_use]


def _is_unlocked_directory(path: Path) -> bool:
    try:
        with locks.locked_directory(path, wait=False):
            return True
    except BlockingIOError, FileNotFoundError, NotADirectoryError:
        return False
