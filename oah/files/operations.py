"""The system calls behind `oah.files.confined`. They also run in a sandbox, so the imports are few.

Each function takes a `root`, in which links are followed, and a relative `name`, in which they are not. Every part of
the name is opened relative to its parent, so a concurrent rename cannot lead outside the root. All raise OSError.
"""

import errno
import os
import stat
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from fnmatch import fnmatchcase
from itertools import islice

Owner = tuple[int | None, int | None]
"""The agents' user and group. None is the worker's own."""

_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY
_TRAVERSE = os.O_PATH | os.O_DIRECTORY


class Descriptor(int):
    """An open file that the caller must close."""


def open_file(root: str, name: str, owner: Owner, is_writable: bool) -> Descriptor:  # noqa: FBT001 - sent as a message
    """Open an existing regular file that belongs to the owner and has no other hard links."""
    flags = (os.O_RDWR if is_writable else os.O_RDONLY) | os.O_NOFOLLOW | os.O_NONBLOCK
    with open_parent(root, name) as (parent, last):
        descriptor = os.open(last, flags, dir_fd=parent)
    status = os.fstat(descriptor)
    if not stat.S_ISREG(status.st_mode) or status.st_nlink != 1 or owner[0] not in (None, status.st_uid):
        os.close(descriptor)
        raise PermissionError(errno.EPERM, "not a regular file of the agent's user", os.path.join(root, name))
    return Descriptor(descriptor)


def create_file(root: str, name: str, owner: Owner, mode: int) -> Descriptor:
    """Create a file and its directories for the owner. Raises FileExistsError if the name is taken."""
    with open_parent(root, name, create_for=owner) as (parent, last):
        descriptor = os.open(last, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode, dir_fd=parent)
    try:
        _assign(descriptor, owner)
    except OSError:
        os.close(descriptor)
        raise
    return Descriptor(descriptor)


def replace_link(root: str, name: str, owner: Owner, target: str) -> None:
    """Make the name a symbolic link, or remove the link if `target` is empty. Anything but a link is kept."""
    with suppress(FileNotFoundError), open_parent(root, name, create_for=owner if target else None) as (parent, last):
        with suppress(OSError):
            os.readlink(last, dir_fd=parent)
            os.unlink(last, dir_fd=parent)
        if target:
            with suppress(FileExistsError):
                os.symlink(target, last, dir_fd=parent)


def remove_file(root: str, name: str) -> None:
    """Remove a file or a link."""
    with open_parent(root, name) as (parent, last):
        os.unlink(last, dir_fd=parent)


def move_file(root: str, name: str, target: str) -> None:
    """Rename an entry, in place of any file or link with the name `target`."""
    with open_parent(root, name) as (parent, last), open_parent(root, target) as (new_parent, new_last):
        os.rename(last, new_last, src_dir_fd=parent, dst_dir_fd=new_parent)


def remove_directory(root: str, name: str) -> None:
    """Remove an empty directory."""
    with open_parent(root, name) as (parent, last):
        os.rmdir(last, dir_fd=parent)


def measure(root: str, name: str) -> int:
    """Return the size of an entry of any type."""
    with open_parent(root, name) as (parent, last):
        return os.lstat(last, dir_fd=parent).st_size


def read_status(root: str, name: str) -> os.stat_result:
    """Return the status of an entry of any type. The result cannot be sent from a sandbox."""
    with open_parent(root, name) as (parent, last):
        return os.lstat(last, dir_fd=parent)


def read_installed_file(root: str, name: str, limit: int) -> bytes:
    """Read a regular file of up to `limit` bytes. It may have other hard links, as a package manager's files do."""
    with open_parent(root, name) as (parent, last):
        descriptor = os.open(last, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
    try:
        status = os.fstat(descriptor)
        if not stat.S_ISREG(status.st_mode) or status.st_size > limit:
            raise OSError(errno.EINVAL, "not a small regular file", os.path.join(root, name))
        return os.read(descriptor, limit)
    finally:
        os.close(descriptor)


def is_directory(root: str, name: str) -> bool:
    """Return whether a name is a directory that no link leads to. An empty name is the root."""
    with suppress(OSError), open_parent(root, os.path.join(name, "entry")):
        return True
    return False


def find(root: str, pattern: str, limit: int) -> list[tuple[str, str, int, int]]:
    """Return up to `limit` regular files that match a glob pattern, with their real name, size and `st_mtime_ns`.

    The real name differs from the matching one if a link leads to another directory below the root. Other links are
    skipped.
    """
    return list(islice(_match(root, "", "", _split(pattern)), limit))


def _match(root: str, name: str, real: str, parts: list[str]) -> Iterator[tuple[str, str, int, int]]:
    """Yield the matches below one directory. Its `name` and `real` name are empty or end with a slash."""
    part, *rest = parts
    if part == "**" and rest:
        yield from _match(root, name, real, rest)
    for entry, status in _list_matches(root, real, part):
        if not rest and stat.S_ISREG(status.st_mode):
            yield name + entry, real + entry, status.st_size, status.st_mtime_ns
        elif rest and stat.S_ISDIR(status.st_mode):
            yield from _match(root, f"{name}{entry}/", f"{real}{entry}/", parts if part == "**" else rest)
        elif rest and part != "**" and stat.S_ISLNK(status.st_mode):
            target, top = (os.path.join(os.path.realpath(each), "") for each in (f"{root}/{real}{entry}", root))
            if target.startswith(top):
                yield from _match(root, f"{name}{entry}/", target.removeprefix(top), rest)


def _list_matches(root: str, directory: str, part: str) -> list[tuple[str, os.stat_result]]:
    found = []
    with suppress(OSError), open_parent(root, directory + part) as (parent, _):
        entries = [part]
        if any(character in part for character in "*?["):
            listed = os.open(".", _DIRECTORY, dir_fd=parent)
            try:
                entries = [each for each in os.listdir(listed) if fnmatchcase(each, part)]
            finally:
                os.close(listed)
        for entry in entries:
            with suppress(FileNotFoundError):
                found.append((entry, os.lstat(entry, dir_fd=parent)))
    return found


def _split(name: str) -> list[str]:
    parts = [part for part in name.split("/") if part not in ("", ".")]
    if not parts or ".." in parts or name.startswith("/") or "\0" in name:
        raise OSError(errno.EINVAL, "not a path below its directory", name)
    return parts


@contextmanager
def open_parent(root: str, name: str, *, create_for: Owner | None = None) -> Generator[tuple[int, str]]:
    """Yield a descriptor of the directory that holds an entry, and the entry's name in that directory.

    If `create_for` is set, missing directories are created with that owner.
    """
    *directories, last = _split(name)
    current = os.open(root, _TRAVERSE)
    try:
        for part in directories:
            new_owner = None
            if create_for is not None:
                with suppress(FileExistsError):
                    os.mkdir(part, dir_fd=current)
                    new_owner = create_for
            flags = (_DIRECTORY if new_owner else _TRAVERSE) | os.O_NOFOLLOW
            previous, current = current, os.open(part, flags, dir_fd=current)
            os.close(previous)
            if new_owner is not None:
                _assign(current, new_owner)
        yield current, last
    finally:
        os.close(current)


def _assign(descriptor: int, owner: Owner) -> None:
    uid, gid = owner
    if uid is not None:
        os.fchown(descriptor, uid, -1 if gid is None else gid)
