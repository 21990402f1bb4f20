"""The operations of `file_server` for uploads, downloads and listings.

Their caller has compared the resolved `root` with OAH's own directories, which is the only protection on a host without
a sandbox. Each operation therefore refuses a root that has become a link since.
"""

import errno
import os
import stat
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager, suppress
from itertools import groupby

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


def check_uploads(root: str, names: list[str]) -> tuple[int, int]:
    """Return the number of files before the first one that cannot be written, and that file's errno or 0."""
    count = 0
    for _, siblings in groupby(names, os.path.dirname):
        first, *others = siblings
        try:
            with _open_below(root, first) as (parent, _):
                if not os.access(_locate(parent), os.W_OK):
                    return count, errno.EACCES
                for name in (first, *others):
                    _read_mode(parent, os.path.basename(name))
                    count += 1
        except FileNotFoundError:
            count += 1 + len(others)
        except OSError as error:
            return count, error.errno or errno.EIO
    return count, 0


def write_uploads(root: str, uploads: list[tuple[str, bytes | None, int]]) -> tuple[int, int]:
    """Create or replace each file atomically. Return the number before the first failure, and its errno or 0.

    An upload has a name, the content, and bits to add to the file's mode. Without content, only its parent directories
    are created. All files are written before the first is synchronized, so that they share the waits for the disk.
    """
    parents: dict[str, int] = {}
    commits: list[Callable[[], None]] = []
    failure = 0
    with ExitStack() as cleanup:
        try:
            for name, content, added_mode in uploads:
                directory, _, last = name.rpartition("/")
                if directory not in parents:
                    parents[directory] = cleanup.enter_context(_open_below(root, name, creates=True))[0]
                if content is None:
                    commits.append(lambda: None)
                else:
                    commits.append(cleanup.enter_context(_stage(parents[directory], last, content, added_mode)))
        except OSError as error:
            failure = error.errno or errno.EIO
        for count, commit in enumerate(commits):
            try:
                commit()
            except OSError as error:
                return count, error.errno or errno.EIO
    return len(commits), failure


@contextmanager
def _stage(parent: int, name: str, content: bytes, added_mode: int) -> Generator[Callable[[], None]]:
    """Write a temporary file, and yield a function that puts it in place."""
    mode = _read_mode(parent, name) | added_mode
    temporary = f".oah-upload-{os.urandom(8).hex()}"
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=parent)

    def commit() -> None:
        os.fsync(descriptor)
        os.rename(temporary, name, src_dir_fd=parent, dst_dir_fd=parent)

    try:
        left = memoryview(content)
        while left:
            left = left[os.write(descriptor, left) :]
        os.fchmod(descriptor, mode)
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)  # Starts the write to the disk.
        yield commit
    finally:
        os.close(descriptor)
        with suppress(FileNotFoundError):
            os.unlink(temporary, dir_fd=parent)


def _read_mode(parent: int, name: str) -> int:
    """Return the permissions of a regular file, or those of a new one if the name is free."""
    try:
        return _require_file(os.lstat(name, dir_fd=parent)).st_mode & 0o777
    except FileNotFoundError:
        return 0o644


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
def _open_below(root: str, name: str, *, creates: bool = False) -> Generator[tuple[int, str]]:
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
