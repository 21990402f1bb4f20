"""Archive a home as a tar file and restore it.

The files belong to an untrusted agent and may change during archiving. Symlinks are never followed. Only regular files,
directories and symlinks owned by the agent's user are included.
"""

from __future__ import annotations

import contextlib
import fnmatch
import io
import os
import shutil
import stat
import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from oah.adapters.homes.worktree import mark_for_deletion

CACHES = (".cache", ".npm", ".bun", "node_modules", "__pycache__", "*.sock", "*.lock", "Cache", "logs")
"""Name patterns of disposable files, which are never archived."""
MAX_ARCHIVE_DEPTH = 64
"""Maximum directory depth. Each level holds a descriptor open, and unbounded nesting could crash the worker."""
_MAX_MTIME = 2**33
"""Upper limit on mtime, in epoch seconds. Some file systems store timestamps outside the supported range."""
_TOP_LEVEL_EXCLUDES = ("tmp",)
"""Names excluded only at the top level of a home. At least one program stores conversations in a nested `tmp`."""


class ArchiveTooLarge(Exception):
    """The home exceeds the size or depth limit."""


def pack_home(home: Path, *, limit: int, exclude: Sequence[str], uid: int | None) -> bytes:
    """Return the home as a tar archive. Raises ArchiveTooLarge or OSError."""
    buffer = io.BytesIO()
    excluded = (*CACHES, *exclude)
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.PAX_FORMAT) as tar:
        for info, descriptor in _iter_entries(home, excluded, uid):
            try:
                if buffer.tell() + info.size > limit:
                    raise ArchiveTooLarge
                if descriptor is None:
                    tar.addfile(info)
                else:
                    with open(descriptor, "rb", closefd=False) as file:
                        tar.addfile(info, io.BytesIO(_pad_to_size(file.read(info.size), info.size)))
            finally:
                if descriptor is not None:
                    os.close(descriptor)
    return buffer.getvalue()


def _pad_to_size(data: bytes, size: int) -> bytes:
    """Pad the contents of a file that shrank after its size was read."""
    return data.ljust(size, b"\0")


def _iter_entries(home: Path, unwanted: Sequence[str], uid: int | None) -> Iterator[tuple[tarfile.TarInfo, int | None]]:
    """Yield tar entries, with an open descriptor for each regular file. The caller must close it.

    Traversal uses descriptors, so replacing a directory with a symlink cannot redirect it.
    """
    for folder, folders, files, dir_fd in os.fwalk(home, follow_symlinks=False):
        relative = os.path.relpath(folder, home)
        if relative.count(os.sep) >= MAX_ARCHIVE_DEPTH:
            raise ArchiveTooLarge
        patterns = (*unwanted, *_TOP_LEVEL_EXCLUDES) if relative == os.curdir else unwanted
        folders[:] = sorted(name for name in folders if not _matches_any(name, patterns))
        for name in [*folders, *sorted(files)]:
            if _matches_any(name, patterns):
                continue
            entry = _open_entry(os.path.normpath(os.path.join(relative, name)), name, dir_fd, uid)
            if entry is not None:
                yield entry


def _open_entry(path: str, name: str, at: int, uid: int | None) -> tuple[tarfile.TarInfo, int | None] | None:
    try:
        status = os.stat(name, dir_fd=at, follow_symlinks=False)
        if uid is not None and status.st_uid != uid:
            return None
        info = tarfile.TarInfo(path)
        info.mode, info.mtime = stat.S_IMODE(status.st_mode) & 0o777, min(max(status.st_mtime, 0), _MAX_MTIME)
        if stat.S_ISDIR(status.st_mode):
            info.type = tarfile.DIRTYPE
            return info, None
        if stat.S_ISLNK(status.st_mode):
            info.type, info.linkname = tarfile.SYMTYPE, os.readlink(name, dir_fd=at)
            return info, None
        if not stat.S_ISREG(status.st_mode):
            return None
        descriptor = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=at)
    except OSError:
        return None  # deleted concurrently or unreadable
    found = os.fstat(descriptor)
    if not stat.S_ISREG(found.st_mode) or (uid is not None and found.st_uid != uid):
        os.close(descriptor)
        return None
    info.size = found.st_size
    return info, descriptor


def _matches_any(name: str, patterns: Sequence[str]) -> bool:
    return any(fnmatch.fnmatchcase(name, pattern) for pattern in patterns)


def unpack_home(data: bytes, home: Path, *, uid: int | None, gid: int | None) -> None:
    """Replace the home with the archive's contents once they are fully extracted.

    Links that point outside the home are skipped. Raises OSError or TarError.
    """
    home.parent.mkdir(parents=True, exist_ok=True)
    staging = home.with_name(f".{home.name}.new")
    shutil.rmtree(staging, ignore_errors=True)
    staging.mkdir(mode=0o700)
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        members = tar.getmembers()
        for member in sorted(members, key=tarfile.TarInfo.issym):  # symlinks last, so nothing is written through one
            if not _is_behind_link(staging, member.name):
                with contextlib.suppress(tarfile.FilterError):
                    tar.extract(member, staging, filter="data")
    if uid is not None:
        for folder, folders, files in os.walk(staging):
            for name in (*folders, *files):
                os.chown(os.path.join(folder, name), uid, -1 if gid is None else gid, follow_symlinks=False)
        os.chown(staging, uid, -1 if gid is None else gid)
    old_home = mark_for_deletion(home)
    staging.rename(home)
    if old_home is not None:
        with contextlib.suppress(RecursionError):  # leave very deep trees to the periodic cleanup
            shutil.rmtree(old_home, ignore_errors=True)


def _is_behind_link(root: Path, name: str) -> bool:
    parts = Path(name).parts
    return ".." in parts or any(root.joinpath(*parts[:depth]).is_symlink() for depth in range(1, len(parts)))
