"""Reach the files in a directory that an agent controls, without following the links that it may have planted.

There are two kinds of directory. A `Tree` is one that the worker has created, such as a session's home. A directory
that a session has chosen, such as its `cwd`, may itself lead anywhere. It is a `ChosenDirectory`, which runs the same
operations in that session's sandbox: see `oah.adapters.agents.host.sandbox.chosen_directories`.
"""

import os
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import PurePath
from typing import BinaryIO

from oah.files import operations


@dataclass(frozen=True, slots=True)
class Directory(ABC):
    """A directory whose content belongs to `owner`, the agents' user and group."""

    root: PurePath
    owner: operations.Owner

    @abstractmethod
    def call[T](self, operation: Callable[..., T], *arguments: object) -> T:
        """Run an operation on this directory, whose root is its first argument. Raises OSError."""

    def file(self, name: str) -> ConfinedFile:
        """Return the entry with a relative name, which need not exist."""
        return ConfinedFile(self, name)

    def find(self, pattern: str, *, limit: int) -> list[Match]:
        """Return up to `limit` regular files that match a glob pattern. An unreadable directory has none."""
        with suppress(OSError):
            found = self.call(operations.find, pattern, limit)
            return [Match(name, self.file(real), size, changed) for name, real, size, changed in found]
        return []


@dataclass(frozen=True, slots=True)
class Tree(Directory):
    """A directory that the worker has created, and that no agent can replace. The worker reaches it itself."""

    def call[T](self, operation: Callable[..., T], *arguments: object) -> T:
        return operation(str(self.root), *arguments)


@dataclass(frozen=True, slots=True)
class ConfinedFile:
    """An entry below a directory. Its methods raise OSError, also if a part of `name` is a symbolic link."""

    directory: Directory
    name: str

    @property
    def path(self) -> PurePath:
        """The full path, for messages and for the agent."""
        return self.directory.root / self.name

    def open(self, *, writable: bool = False) -> BinaryIO:
        """Open an existing regular file that belongs to the agent and has no other hard links."""
        descriptor = self.directory.call(operations.open_file, self.name, self.directory.owner, writable)
        return open(descriptor, "r+b" if writable else "rb")

    def read(self, limit: int) -> bytes:
        """Return up to `limit` bytes of a file that `open` accepts, without allocating more than its size."""
        with self.open() as file:
            return file.read(min(limit, os.fstat(file.fileno()).st_size))

    def measure(self) -> int | None:
        """Return the entry's size, or None if there is none or it cannot be reached."""
        with suppress(OSError):
            return self.directory.call(operations.measure, self.name)
        return None

    def exists(self) -> bool:
        """Return whether there is an entry of any type."""
        return self.measure() is not None

    def create(self, data: bytes, *, mode: int = 0o600) -> None:
        """Create the file and its directories for the agent. Raises FileExistsError if the name is taken."""
        with open(self.directory.call(operations.create_file, self.name, self.directory.owner, mode), "wb") as file:
            file.write(data)

    def link_to(self, target: str) -> None:
        """Make the name a symbolic link, or remove the link if `target` is empty. Anything but a link is kept."""
        self.directory.call(operations.replace_link, self.name, self.directory.owner, target)

    def replace(self, data: bytes) -> None:
        """Create the file in place of any file or link with its name."""
        with suppress(FileNotFoundError):
            self.remove()
        self.create(data)

    def move_to(self, name: str) -> None:
        """Rename the file within its `Directory`, in place of any file or link with that name."""
        self.directory.call(operations.move_file, self.name, name)

    def remove(self) -> None:
        """Remove the file."""
        self.directory.call(operations.remove_file, self.name)


@dataclass(frozen=True, slots=True)
class Match:
    """A file that `Directory.find` has found. `name` matches the pattern, and may lead through a link to `file`."""

    name: str
    file: ConfinedFile
    size: int
    modified_ns: int
