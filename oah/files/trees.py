"""Delete, move and rewrite a session's files, whatever their modes.

Tools such as Go and Bazel write-protect their directories, and only root can ignore that. These functions give the
owner the missing rights for one operation, and then restore the mode. They never follow a link at the end of a path or
below it. All raise OSError.

A directory that must vanish at once is renamed to *trash* in its parent, where the cleanup finds what remains of it.
"""

import errno
import os
import stat
import sys
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path

TRASH_PREFIX = ".gone-"
_MAX_DEPTH = 64
"""Each level costs descriptors and stack frames, so a deeper directory is moved to the top before it is deleted."""

type AnyPath = str | os.PathLike[str]


def trash_path(path: Path) -> Path:
    """Return an unused name beside `path` that the cleanup deletes."""
    return path.with_name(f"{TRASH_PREFIX}{path.name}-{os.urandom(4).hex()}")


def move_to_trash(path: Path) -> Path | None:
    """Rename a directory to trash, and return its new path. Return None if `path` is not a directory."""
    try:
        if not stat.S_ISDIR(path.lstat().st_mode):
            return None
    except FileNotFoundError:
        return None
    if path.name.startswith(TRASH_PREFIX):
        return path
    trash = trash_path(path)
    move(path, trash)
    return trash


def discard(directory: Path) -> None:
    """Free a directory's name, and delete as much of it as possible. The rest stays as trash."""
    if (trash := move_to_trash(directory)) is not None:
        with suppress(OSError):
            remove(trash)


def remove(path: AnyPath, *, dir_fd: int | None = None) -> None:
    """Delete an entry of any type if it exists. If a part cannot be deleted, delete the rest before raising."""
    Removal().remove(path, dir_fd=dir_fd)


def remove_if_empty(name: str, *, dir_fd: int) -> None:
    """Delete an empty directory in an open one."""
    with _unlocked(".", stat.S_IWUSR, dir_fd):
        os.rmdir(name, dir_fd=dir_fd)


class Removal:
    """Deletes up to `budget` entries, in any number of trees."""

    def __init__(self, budget: int = sys.maxsize) -> None:
        self.budget = budget
        self._failure: OSError | None = None
        self._top = -1
        self._raised: list[str] = []
        """The directories that were moved to the top, because they were too deep."""

    def remove(self, path: AnyPath, *, dir_fd: int | None = None) -> None:
        """Delete an entry as far as the budget allows, and then raise the first failure."""
        self._failure = None
        parent, name = os.path.split(path)
        with suppress(FileNotFoundError), _unlocked(os.path.join(parent, "."), stat.S_IWUSR, dir_fd) as at:
            is_directory = stat.S_ISDIR(os.lstat(name, dir_fd=at).st_mode)
            self._remove_entry(at, name, os.fspath(path), depth=0 if is_directory else None)
        if self._failure is not None:
            raise self._failure

    def _remove_entry(self, at: int, name: str, path: str, *, depth: int | None) -> None:
        """Delete one entry of an open directory. `depth` is None unless the entry is a directory."""
        try:
            if depth is None:
                os.unlink(name, dir_fd=at)
            elif depth > _MAX_DEPTH:
                self._raise_to_top(at, name)
            else:
                self._remove_directory(at, name, path, depth)
            self.budget = max(self.budget - 1, 0)
        except FileNotFoundError:
            pass  # Another process deletes the same tree.
        except OSError as error:
            self._failure = self._failure or OSError(error.errno, error.strerror, path)

    def _remove_directory(self, at: int, name: str, path: str, depth: int) -> None:
        with suppress(OSError):  # Another user's empty directory can be deleted, although it cannot be opened.
            os.rmdir(name, dir_fd=at)
            return
        self._empty(at, name, path, depth)
        if self.budget > 0:
            os.rmdir(name, dir_fd=at)

    def _empty(self, at: int, name: str, path: str, depth: int) -> None:
        with _unlocked(name, stat.S_IRWXU, at) as directory:
            if depth == 0:
                self._top = directory
            for entry, is_directory in _list_entries(directory):
                if self.budget > 0:
                    self._remove_entry(directory, entry, f"{path}/{entry}", depth=depth + 1 if is_directory else None)
            while depth == 0 and self._raised:
                entry = self._raised.pop()
                self._remove_entry(directory, entry, f"{path}/{entry}", depth=1)

    def _raise_to_top(self, at: int, name: str) -> None:
        new_name = os.urandom(8).hex()
        with _unlocked(name, stat.S_IWUSR, at):
            os.rename(name, new_name, src_dir_fd=at, dst_dir_fd=self._top)
        self._raised.append(new_name)


def _list_entries(directory: int) -> list[tuple[str, bool]]:
    """Return each entry's name, and whether it is a directory."""
    readable = os.open(".", os.O_RDONLY | os.O_DIRECTORY, dir_fd=directory)
    try:
        with os.scandir(readable) as entries:
            return [(each.name, each.is_dir(follow_symlinks=False)) for each in entries]
    finally:
        os.close(readable)


def move(source: Path, target: Path) -> None:
    """Rename an entry within its file system. The kernel needs write access to both parents and to a directory."""
    try:
        source.rename(target)
    except PermissionError:
        with _unlock_parent(source), _unlock_parent(target), _unlocked(source, stat.S_IWUSR):
            source.rename(target)


@contextmanager
def open_for_update(path: Path) -> Generator[int]:
    """Yield a descriptor that can read and write an existing regular file."""
    with _unlocked(path, stat.S_IRUSR | stat.S_IWUSR) as handle:
        if not stat.S_ISREG(os.fstat(handle).st_mode):
            raise OSError(errno.EINVAL, "not a regular file", str(path))
        descriptor = os.open(_name_handle(handle), os.O_RDWR)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def rewrite(path: Path, content: bytes) -> None:
    """Replace the content of a regular file, which keeps its mode and its owner."""
    with open_for_update(path) as descriptor, open(descriptor, "wb", closefd=False) as file:
        file.write(content)
        file.truncate()


def relink(path: Path, target: bytes) -> None:
    """Give a symbolic link a new target."""
    with _unlock_parent(path):
        path.unlink()
        os.symlink(target, path)


@contextmanager
def _unlock_parent(path: Path) -> Generator[None]:
    with _unlocked(f"{path.parent}/.", stat.S_IWUSR):  # The dot leads through a link to a session's directory.
        yield


@contextmanager
def _unlocked(path: AnyPath, rights: int, dir_fd: int | None = None) -> Generator[int]:
    """Yield a handle of an entry, whose owner has `rights` during the block. Another user's entry stays as it is.

    The mode is changed through the handle, so the entry may be renamed meanwhile, and a link cannot redirect it.
    """
    handle = os.open(path, os.O_PATH | os.O_NOFOLLOW, dir_fd=dir_fd)
    try:
        status = os.fstat(handle)
        mode = stat.S_IMODE(status.st_mode)
        if mode & rights == rights or status.st_uid != os.geteuid():
            yield handle
            return
        os.chmod(_name_handle(handle), mode | rights)
        try:
            yield handle
        finally:
            os.chmod(_name_handle(handle), mode)
    finally:
        os.close(handle)


def _name_handle(handle: int) -> str:
    return f"/proc/self/fd/{handle}"
