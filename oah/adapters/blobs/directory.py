"""Store blobs as files in a directory shared by all processes of a deployment.

Replacing a blob is atomic, and keys cannot escape the directory. New files take their access from the root directory,
so that processes with different uids can share it: root hands them to the directory's owner, and a group that can write
to the directory gets access too. Other users, such as agents, get none.
"""

import contextlib
import os
import stat
from collections.abc import Callable, Generator, Iterable, Iterator
from pathlib import Path

from oah.errors import Unavailable
from oah.files.atomic import write_atomic
from oah.ports.blobs import MAX_BYTES, check_key, check_size


class DirectoryBlobs:
    """`Blobs` implementation on a directory. `max_bytes` limits the size of each blob."""

    def __init__(self, directory: Path, *, max_bytes: int = MAX_BYTES) -> None:
        self._root = directory
        self._max_bytes = max_bytes

    def put(self, key: str, data: bytes) -> None:
        path = self._path(key)
        check_size(key, len(data), self._max_bytes)
        with _translate_errors(key):
            root = self._prepare_directory(path.parent)
            write_atomic(path, data, mode=0o600, durable=False, prepare=lambda file: _share(file, root, 0o660))

    def append(self, key: str, data: bytes) -> int:
        path = self._path(key)
        before = self.size(key)
        size = (before or 0) + len(data)
        check_size(key, size, self._max_bytes)
        with _translate_errors(key):
            if before is None:
                self._create(path, data)
            else:
                with open(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_NOFOLLOW), "ab") as file:
                    file.write(data)
        return size

    def get(self, key: str, *, limit: int | None = None) -> bytes | None:
        with _translate_errors(key):
            try:
                with self._path(key).open("rb") as file:
                    return file.read(-1 if limit is None else limit)
            except FileNotFoundError:
                return None

    def chunks(self, key: str, *, offset: int = 0, size: int = 65536) -> Iterator[bytes]:
        with _translate_errors(key):
            try:
                file = self._path(key).open("rb")
            except FileNotFoundError:
                return
            with file:
                file.seek(offset)
                while data := file.read(size):
                    yield data

    def size(self, key: str) -> int | None:
        with _translate_errors(key):
            try:
                return self._path(key).stat().st_size
            except FileNotFoundError:
                return None

    def keys(self, prefix: str = "") -> Iterator[str]:
        start = self._root / prefix.rpartition("/")[0] if prefix else self._root
        for directory, _, names in os.walk(start, onerror=_refuse_partial_listing if prefix else None):
            parent = "".join(f"{part}/" for part in Path(directory).relative_to(self._root).parts)
            for name in names:
                key = parent + name
                if key.startswith(prefix) and not name.startswith("."):
                    yield key

    def sizes(self, prefix: str) -> Iterator[tuple[str, int]]:
        return ((key, size) for key in self.keys(prefix) if (size := self.size(key)) is not None)

    def delete(self, key: str) -> bool:
        with _translate_errors(key):
            try:
                path = self._path(key)
                path.unlink()
            except FileNotFoundError:
                return False
        with contextlib.suppress(OSError):  # the directory usually still holds other blobs
            if key.count("/") > 1:  # the root and top-level directories have concurrent writers
                path.parent.rmdir()
        return True

    def map_requests[T](self, request: Callable[[str], T], names: Iterable[str]) -> Iterable[T]:
        """Make one call after another, because starting a thread costs more than a call."""
        return map(request, names)

    def _path(self, key: str) -> Path:
        check_key(key)
        return self._root / key

    def _create(self, path: Path, data: bytes) -> None:
        root = self._prepare_directory(path.parent)
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            _share(file.fileno(), root, 0o660)
            file.write(data)

    def _prepare_directory(self, directory: Path) -> os.stat_result:
        """Create a directory of the store, and return the status of the store's root."""
        try:
            root = self._root.stat()
        except FileNotFoundError:
            self._root.mkdir(parents=True, exist_ok=True, mode=0o700)
            root = self._root.stat()
        self._make_directory(directory, root)
        return root

    def _make_directory(self, directory: Path, root: os.stat_result) -> None:
        if directory != self._root and not directory.is_dir():
            self._make_directory(directory.parent, root)
            directory.mkdir(mode=0o700, exist_ok=True)
            _share(directory, root, 0o770)


def _refuse_partial_listing(error: OSError) -> None:
    """Raise for a directory that exists but cannot be read, because garbage collection would take it for empty."""
    if not isinstance(error, FileNotFoundError | NotADirectoryError):
        with _translate_errors(str(error.filename)):
            raise error


def _share(target: Path | int, root: os.stat_result, group_mode: int) -> None:
    """Give the owner and the group of the store's root directory access to `target`.

    `group_mode` is applied only if the group can write to the root. Permission errors are ignored, because some network
    file systems map all users to one.
    """
    with contextlib.suppress(PermissionError):
        if root.st_uid != 0 and os.geteuid() == 0:
            os.chown(target, root.st_uid, -1)
        if root.st_mode & stat.S_IWGRP:
            os.chown(target, -1, root.st_gid)
            os.chmod(target, group_mode)


@contextlib.contextmanager
def _translate_errors(key: str) -> Generator[None]:
    try:
        yield
    except OSError as error:
        hint = "every OAH process needs read and write access to OAH_BLOBS_DIR; see docs/how-to/storage.md"
        raise Unavailable(f"blob {key}: {error.strerror or error}", code="blobs_unavailable", hint=hint) from error
