"""Walk and read a directory that an agent may be changing. Descriptors ensure that no link is ever followed."""

import errno
import fnmatch
import functools
import os
import re
import stat
from collections.abc import Callable, Collection, Generator, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from oah.adapters.homes.layout import is_gathered
from oah.adapters.homes.snapshots.format import CHUNK_BYTES

GIT_OBJECTS = "objects"
LOCK_SUFFIX = ".lock"
_MAX_DEPTH = 64
"""The maximum depth of a directory tree. Each level costs a file descriptor and a stack frame."""
_MAX_PATH_BYTES = 3500
"""The maximum length of a relative path. It leaves room for the directory's own path in a restore."""
_OPEN = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
_SAVED_TYPES = (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK)


class TreeTooLarge(Exception):
    """A directory exceeds the size or depth limit."""


class Entry(NamedTuple):
    """A directory entry. The descriptor `parent` is valid until the walk advances.

    `skipped` marks an excluded entry, and `denied` a directory that cannot be listed. Neither is descended into.
    """

    path: str
    name: str
    parent: int
    status: os.stat_result
    skipped: bool = False
    denied: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class TreeRules:
    """How one directory is saved.

    Attributes:
        limit: Maximum size in bytes.
        setting: The setting that raises the limit.
        exclude: Glob patterns of names to leave out.
        unlisted: Those of `exclude` whose absence a restore does not report, because nothing has to rebuild them.
        ignore: Paths that only have a meaning on this host.
        uid: If set, only this user's files are read.
        growing: Glob patterns of paths that are saved only up to their entry in `sizes`, and not at all without one.
    """

    limit: int
    setting: str
    exclude: tuple[str, ...] = ()
    unlisted: tuple[str, ...] = ()
    ignore: tuple[str, ...] = ()
    uid: int | None = None
    growing: tuple[str, ...] = ()
    sizes: Mapping[str, int] = field(default_factory=dict)


def walk(root: Path, *, names: Collection[str] = (), paths: Collection[str] = ()) -> Generator[Entry]:
    """Yield files, directories and links in a stable order, skipping `paths` and the glob patterns `names`.

    A pattern that starts with `~/` matches the whole path from `root`. A missing root is empty.
    Raises TreeTooLarge or OSError.
    """
    of_names = [each for each in names if not each.startswith("~/")]
    of_paths = [each[2:] for each in names if each.startswith("~/")]
    by_name = compile_globs(of_names).match
    by_path = compile_globs(of_paths).match

    def skip(path: str, name: str) -> bool:
        return path in paths or bool((of_names and by_name(name)) or (of_paths and by_path(path)))

    try:
        directory = _open_root(root)
    except FileNotFoundError:
        return
    try:
        yield from _walk(directory, "", skip if names or paths else None)
    finally:
        os.close(directory)


class ParentOpener:
    """Gives an entry a valid `parent` again after the walk has advanced. It is valid until the next call."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._open: tuple[str, int] | None = None

    def reopen(self, entry: Entry) -> Entry:
        """Return the entry with a new descriptor. Raises OSError."""
        path = entry.path.rpartition("/")[0]
        if self._open is None or self._open[0] != path:
            self.close()
            self._open = (path, self._descend(path))
        return entry._replace(parent=self._open[1])

    def close(self) -> None:
        """Close the last descriptor."""
        if self._open is not None:
            os.close(self._open[1])
            self._open = None

    def _descend(self, path: str) -> int:
        directory = _open_root(self._root)
        for name in filter(None, path.split("/")):
            parent = directory
            try:
                directory = os.open(name, _OPEN | os.O_DIRECTORY, dir_fd=parent)
            finally:
                os.close(parent)
        return directory


def _open_root(root: Path) -> int:
    return os.open(root, (os.O_RDONLY if is_gathered(root) else _OPEN) | os.O_DIRECTORY)


def measure_files(root: Path, rules: TreeRules, patterns: Collection[str]) -> dict[str, int]:
    """Return the sizes of the files whose paths match the glob patterns. Raises TreeTooLarge or OSError."""
    matches = compile_globs(patterns).match
    return {each.path: each.status.st_size for each in walk(root, names=rules.exclude) if matches(each.path)}


def compile_globs(patterns: Collection[str]) -> re.Pattern[str]:
    """Return an expression that matches any of the patterns, in which `*` also matches slashes."""
    return _compile_globs(tuple(patterns))


@functools.lru_cache(maxsize=128)
def _compile_globs(patterns: tuple[str, ...]) -> re.Pattern[str]:
    return re.compile("|".join(map(fnmatch.translate, patterns)) or "(?!)")


def _walk(directory: int, prefix: str, skip: Callable[[str, str], bool] | None) -> Iterator[Entry]:
    if prefix.count("/") > _MAX_DEPTH or len(os.fsencode(prefix)) > _MAX_PATH_BYTES:
        raise TreeTooLarge(f"a path is deeper than {_MAX_DEPTH} directories or longer than {_MAX_PATH_BYTES} bytes")
    for name in _list_names(directory):
        try:
            status = os.stat(name, dir_fd=directory, follow_symlinks=False)
        except FileNotFoundError:
            continue
        path, kind = prefix + name, stat.S_IFMT(status.st_mode)
        skipped = skip is not None and skip(path, name)
        entry = tuple.__new__(Entry, (path, name, directory, status, skipped, False))  # `Entry()` is much slower.
        if kind != stat.S_IFDIR or skipped:
            if kind in _SAVED_TYPES:
                yield entry
        elif not os.access(name, os.R_OK | os.X_OK, dir_fd=directory):
            yield entry._replace(denied=True)
        elif (child := _open_directory(entry)) is not None:
            try:
                yield entry
                yield from _walk(child, f"{path}/", skip)
            finally:
                os.close(child)


def walk_position(path: str) -> list[tuple[bool, str]]:
    """Return a key that sorts paths in the order of `walk`."""
    return [(name == GIT_OBJECTS, name) for name in path.split("/")]


def _list_names(directory: int) -> list[str]:
    """Return a directory's names in sorted order, but with `objects` last.

    Git writes an object before the ref that names it, so a live copy reads the ref first.
    """
    names = sorted(os.listdir(directory))
    if GIT_OBJECTS in names:
        names.sort(key=GIT_OBJECTS.__eq__)
    return names


def _open_directory(entry: Entry) -> int | None:
    """Return a descriptor, or None if the directory has been removed or replaced."""
    try:
        return os.open(entry.name, _OPEN | os.O_DIRECTORY, dir_fd=entry.parent)
    except FileNotFoundError, NotADirectoryError:
        return None


def read_chunks(entry: Entry, limit: int | None = None) -> Iterator[bytes]:
    """Yield a file's content, up to `limit` or the size that it has when opened. Raises OSError."""
    file = os.open(entry.name, _OPEN, dir_fd=entry.parent)
    try:
        status = os.fstat(file)
        if not stat.S_ISREG(status.st_mode) or status.st_uid != entry.status.st_uid:
            raise PermissionError(errno.EPERM, "the file was replaced", entry.path)
        remaining = status.st_size if limit is None else limit
        while remaining and (data := os.read(file, min(remaining, CHUNK_BYTES))):
            remaining -= len(data)
            yield data
    finally:
        os.close(file)


def is_git_lock(entry: Entry) -> bool:
    """Return whether the entry is a lock file inside a git directory."""
    return entry.name.endswith(LOCK_SUFFIX) and "/.git/" in f"/{entry.path}" and stat.S_ISREG(entry.status.st_mode)
