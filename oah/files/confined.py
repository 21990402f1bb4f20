"""Open files in a directory that an agent controls, without following the links it may have planted there."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import BinaryIO

_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY


@dataclass(frozen=True, slots=True)
class ConfinedFile:
    """The file `name` below `root`. `uid` and `gid` identify the agent's user if it is not the worker's.

    All methods raise OSError, also if any part of `name` is a symbolic link. Links in `root` are followed, so a
    root that a session has chosen needs `may_access`. It gets the file's real path once its directory is open.
    """

    root: Path
    name: str
    uid: int | None = None
    gid: int | None = None
    may_access: Callable[[str], bool] | None = field(default=None, compare=False)

    @property
    def path(self) -> Path:
        """The full path."""
        return self.root / self.name

    def open(self, *, writable: bool = False) -> BinaryIO:
        """Open an existing regular file that belongs to the agent and has no other hard links."""
        flags = (os.O_RDWR if writable else os.O_RDONLY) | os.O_NOFOLLOW | os.O_NONBLOCK
        with self._parent() as parent:
            descriptor = os.open(self.path.name, flags, dir_fd=parent)
        status = os.fstat(descriptor)
        if not stat.S_ISREG(status.st_mode) or status.st_nlink != 1 or self.uid not in (None, status.st_uid):
            os.close(descriptor)
            raise PermissionError(errno.EPERM, "not a regular file of the agent's user", str(self.path))
        return open(descriptor, "r+b" if writable else "rb")

    def create(self, data: bytes, *, mode: int = 0o600) -> None:
        """Create the file and its directories for the agent. Raises FileExistsError if the name is taken."""
        with self._parent(create=True) as parent:
            descriptor = os.open(self.path.name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode, dir_fd=parent)
        with open(descriptor, "wb") as file:
            self._assign(descriptor)
            file.write(data)

    def link_to(self, target: str) -> None:
        """Make the name a symbolic link, or remove the link if `target` is empty. Anything but a link is kept."""
        with suppress(FileNotFoundError), self._parent(create=bool(target)) as parent:
            with suppress(OSError):
                os.readlink(self.path.name, dir_fd=parent)
                os.unlink(self.path.name, dir_fd=parent)
            if target:
                with suppress(FileExistsError):
                    os.symlink(target, self.path.name, dir_fd=parent)

    def replace(self, data: bytes) -> None:
        """Create the file in place of any file or link with its name."""
        with suppress(FileNotFoundError):
            self.unlink()
        self.create(data)

    def unlink(self) -> None:
        """Remove the file."""
        with self._parent() as parent:
            os.unlink(self.path.name, dir_fd=parent)

    @contextmanager
    def _parent(self, *, create: bool = False) -> Iterator[int]:
        current = os.open(self.root, _DIRECTORY)
        try:
            for part in Path(self.name).parts[:-1]:
                created = False
                if create:
                    with suppress(FileExistsError):
                        os.mkdir(part, dir_fd=current)
                        created = True
                previous, current = current, os.open(part, _DIRECTORY | os.O_NOFOLLOW, dir_fd=current)
                os.close(previous)
                if created:
                    self._assign(current)
            self._require_access(current)
            yield current
        finally:
            os.close(current)

    def _require_access(self, parent: int) -> None:
        if self.may_access is None:
            return
        directory = os.readlink(f"/proc/self/fd/{parent}")
        if not self.may_access(os.path.join(directory, self.path.name)):
            raise PermissionError(errno.EPERM, "the file belongs to OAH or to another workspace", str(self.path))

    def _assign(self, descriptor: int) -> None:
        if self.uid is not None:
            os.fchown(descriptor, self.uid, -1 if self.gid is None else self.gid)
