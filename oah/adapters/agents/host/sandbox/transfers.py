"""The operations of `file_server` for uploads, downloads and listings.

Their caller has compared the resolved `root` with OAH's own directories, which is the only protection on a host without
a sandbox. Each operation therefore refuses a root that has become a link since.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from oah.adapters.agents.host.sandbox.session_roots import open_exact
from oah.files.operations import Descriptor, open_parent

_MAX_ENTRIES = 100_000
_TYPES = {stat.S_IFREG: "file", stat.S_IFDIR: "directory", stat.S_IFLNK: "symlink"}


def open_download(root: str, name: str) -> Descriptor:
    """Open a regular file of any owner."""
    with _open_below(root, name) as (parent, last):
        descriptor = os.open(last, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
    try:
        _require_file(os.fstat(descriptor))
    except OSError:
        os.close(descriptor)
        raise
    return Descriptor(descriptor)


def write_upload(root: str, name: str, content: bytes, added_mode: int) -> None:
    """Create or replace a file atomically. It keeps its mode, and also gets the bits of `added_mode`."""
    with _open_below(root, name, creates=True) as (parent, last):
        mode = 0o644
        with suppress(FileNotFoundError):
            mode = _require_file(os.lstat(last, dir_fd=parent)).st_mode & 0o777
        temporary = f".oah-upload-{os.urandom(8).hex()}"
        try:
            with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=parent), "wb") as file:
                file.write(content)
                file.flush()
                os.fchmod(file.fileno(), mode | added_mode)
                os.fsync(file.fileno())
            os.rename(temporary, last, src_dir_fd=parent, dst_dir_fd=parent)
        finally:
            with suppress(FileNotFoundError):
                os.unlink(temporary, dir_fd=parent)


def list_entries(root: str, name: str) -> list[tuple[str, str, int | None]]:
    """Return the name, the type and a file's size for each entry of a directory. An empty `name` means the root."""
    rows = []
    with _open_below(root, os.path.join(name, "entry")) as (directory, _), os.scandir(_locate(directory)) as entries:
        for count, entry in enumerate(entries):
            if count >= _MAX_ENTRIES:
                raise OSError(errno.E2BIG, "too many entries")
            with suppress(FileNotFoundError):
                status = entry.stat(follow_symlinks=False)
                kind = _TYPES.get(stat.S_IFMT(status.st_mode), "other")
                rows.append((entry.name, kind, status.st_size if kind == "file" else None))
    return rows


@contextmanager
def _open_below(root: str, name: str, *, creates: bool = False) -> Iterator[tuple[int, str]]:
    if (top := open_exact(root)) is None:
        os.stat(root)  # Raises the reason if the root is missing or forbidden.
        raise OSError(errno.ELOOP, "the root was replaced by a link after the caller checked it")
    try:
        with open_parent(_locate(top), name, create_for=(None, None) if creates else None) as found:
            yield found
    finally:
        os.close(top)


def _locate(descriptor: int) -> str:
    return f"/proc/self/fd/{descriptor}"


def _require_file(status: os.stat_result) -> os.stat_result:
    if not stat.S_ISREG(status.st_mode):
        raise OSError(errno.EISDIR, "not a regular file")
    return status
