"""Pack an agent's directory into a tar file and unpack it again.

The agent is not trusted and may be changing the directory meanwhile. Links are never followed, and only regular files,
directories and symbolic links that belong to the agent's user are packed.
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
from typing import NamedTuple

from oah.adapters.homes.worktree import mark_for_deletion

CACHES = (".cache", ".npm", ".bun", "node_modules", "__pycache__", "*.sock", "*.lock", "Cache", "logs")
"""Names left out of a home at any depth."""
MAX_DEPTH = 64
"""Each level of directories costs a file descriptor and a stack frame during the walk."""
_MAX_MTIME = 2**33
"""Some file systems store timestamps that others cannot restore."""


class ArchiveTooLarge(Exception):
    """The directory exceeds the size or depth limit."""


class Entry(NamedTuple):
    """A directory entry. The descriptor `parent` is valid until the walk advances."""

    path: str
    parent: int
    status: os.stat_result


def pack_home(home: Path, *, limit: int, exclude: Sequence[str], uid: int | None) -> bytes:
    """Return a home as a tar file. Raises ArchiveTooLarge or OSError."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        # Only the top-level tmp is disposable: some agents keep conversations in a nested one.
        for entry in walk(home, exclude=(*CACHES, *exclude), exclude_top=("tmp",), uid=uid):
            if buffer.tell() + entry.status.st_size > limit:
                raise ArchiveTooLarge(f"it is larger than OAH_LIMITS__HOME_BYTES ({limit})")
            add_entry(tar, entry)
    return buffer.getvalue()


def walk(root: Path, *, exclude: Sequence[str], exclude_top: Sequence[str], uid: int | None) -> Iterator[Entry]:
    """Yield entries in a stable order. Descriptors keep the walk inside `root` if a directory is swapped for a link."""
    for folder, folders, files, parent in os.fwalk(root, follow_symlinks=False):
        relative = os.path.relpath(folder, root)
        if relative.count(os.sep) >= MAX_DEPTH:
            raise ArchiveTooLarge(f"it is more than {MAX_DEPTH} directories deep")
        patterns = (*exclude, *exclude_top) if relative == os.curdir else exclude
        folders[:] = _without(folders, patterns)
        for name in (*folders, *_without(files, patterns)):
            try:
                status = os.stat(name, dir_fd=parent, follow_symlinks=False)
            except (FileNotFoundError, PermissionError):
                continue
            if uid is None or status.st_uid == uid:
                yield Entry(os.path.normpath(os.path.join(relative, name)), parent, status)


def _without(names: Sequence[str], patterns: Sequence[str]) -> list[str]:
    return sorted(name for name in names if not any(fnmatch.fnmatchcase(name, pattern) for pattern in patterns))


def add_entry(tar: tarfile.TarFile, entry: Entry) -> None:
    """Add an entry, unless it is a special file, is unreadable or has just been deleted. Raises OSError."""
    name, status = os.path.basename(entry.path), entry.status
    info = tarfile.TarInfo(entry.path)
    info.mode, info.mtime = status.st_mode & 0o777, min(max(status.st_mtime, 0), _MAX_MTIME)
    with contextlib.suppress(FileNotFoundError, PermissionError):
        if stat.S_ISDIR(status.st_mode):
            info.type = tarfile.DIRTYPE
            tar.addfile(info)
        elif stat.S_ISLNK(status.st_mode):
            info.type, info.linkname = tarfile.SYMTYPE, os.readlink(name, dir_fd=entry.parent)
            tar.addfile(info)
        elif stat.S_ISREG(status.st_mode):
            with _PaddedFile(os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=entry.parent)) as file:
                opened = os.fstat(file.fileno())
                if stat.S_ISREG(opened.st_mode) and opened.st_uid == status.st_uid:
                    info.size = min(opened.st_size, status.st_size)
                    tar.addfile(info, file)


class _PaddedFile(io.FileIO):
    """Pads a file that shrinks after its tar header has been written."""

    def read(self, size: int | None = -1, /) -> bytes:
        return super().read(size).ljust(size or 0, b"\0")


def unpack_home(data: bytes, home: Path, *, uid: int | None, gid: int | None) -> None:
    """Replace a home with a tar file's contents, without links that lead out of it. Raises OSError or TarError."""
    with replacing(home, uid=uid, gid=gid) as staging, tarfile.open(fileobj=io.BytesIO(data)) as tar:
        links = extract(tar, staging)
        for link in [each for each in links if not Path(os.path.realpath(each)).is_relative_to(staging.resolve())]:
            link.unlink()


@contextlib.contextmanager
def replacing(target: Path, *, uid: int | None, gid: int | None) -> Iterator[Path]:
    """Yield an empty private directory that takes the place of `target` if the block succeeds."""
    staging = target.with_name(f".{target.name}.new")
    _discard(mark_for_deletion(staging))
    staging.mkdir(mode=0o700, parents=True)
    try:
        yield staging
        if uid is not None:
            group = -1 if gid is None else gid
            for folder, folders, files in os.walk(staging):
                for name in (*folders, *files):
                    os.chown(os.path.join(folder, name), uid, group, follow_symlinks=False)
            os.chown(staging, uid, group)
        previous = mark_for_deletion(target)
        staging.rename(target)
        _discard(previous)
    finally:
        _discard(staging)


def _discard(directory: Path | None) -> None:
    if directory is not None:
        with contextlib.suppress(RecursionError):  # the periodic cleanup removes very deep trees
            shutil.rmtree(directory, ignore_errors=True)


def extract(tar: tarfile.TarFile, root: Path) -> list[Path]:
    """Extract into an empty directory and return the links created.

    Links are created last, so nothing is written through one. The standard extraction filters are not used because
    they drop the absolute links of virtual environments and are missing before Python 3.11.4.
    """
    links: dict[Path, str] = {}
    for member in tar:
        name = Path(member.name)
        if name.is_absolute() or ".." in name.parts or not name.parts:
            continue
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if member.issym():
            links[path] = member.linkname
        elif member.isdir():
            path.mkdir(exist_ok=True)
            path.chmod(member.mode & 0o777 | 0o700)
        elif member.isreg() and (source := tar.extractfile(member)) is not None:
            with source, path.open("wb") as file:
                shutil.copyfileobj(source, file)
            path.chmod(member.mode & 0o777)
            os.utime(path, (member.mtime, member.mtime))
    created = [path for path in links if not path.exists()]
    for path in created:
        path.symlink_to(links[path])
    return created
