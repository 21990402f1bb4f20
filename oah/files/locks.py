"""Lock files between processes and threads.

A lock belongs to an open file, not to a process. The kernel releases it when the last copy of the descriptor is closed,
so a crash leaves no stale lock. Lock files are never deleted, because a waiter may already have opened them.
"""

import fcntl
import os
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any


def lock(file: int | IO[Any], *, shared: bool = False, wait: bool = True) -> None:
    """Lock an open file. Without `wait`, raise BlockingIOError if the lock is taken."""
    fcntl.flock(file, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | (0 if wait else fcntl.LOCK_NB))


def try_lock(file: int | IO[Any], *, shared: bool = False) -> bool:
    """Lock an open file, or return False at once if the lock is taken."""
    try:
        lock(file, shared=shared, wait=False)
    except BlockingIOError:
        return False
    return True


def open_lock_file(path: Path) -> int:
    """Return a descriptor of a file that only this user can lock. A missing file is created."""
    return os.open(path, os.O_RDWR | os.O_CREAT, 0o600)


def try_lock_file(path: Path) -> int | None:
    """Return a descriptor that holds the file's lock until it is closed, or None if the lock is taken."""
    descriptor = open_lock_file(path)
    is_held = False
    try:
        is_held = try_lock(descriptor)
    finally:
        if not is_held:
            os.close(descriptor)
    return descriptor if is_held else None


@contextmanager
def locked(path: Path) -> Generator[None]:
    """Wait for a file's lock, and hold it until the block ends. A missing file is created."""
    with open(open_lock_file(path), "rb") as file:
        lock(file)
        yield


@contextmanager
def locked_directory(path: Path, *, shared: bool = False, wait: bool = True) -> Generator[None]:
    """Hold the lock of an existing directory. Without `wait`, raise BlockingIOError if the lock is taken."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        lock(descriptor, shared=shared, wait=wait)
        yield
    finally:
        os.close(descriptor)


def is_locked(path: Path) -> bool:
    """Return whether a file exists and is locked. The check takes the lock for an instant."""
    try:
        with path.open("r+b") as file:
            return not try_lock(file)
    except FileNotFoundError:
        return False
