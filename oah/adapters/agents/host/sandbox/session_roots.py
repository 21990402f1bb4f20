"""Move a session's directories below one parent while it has processes, so that its sandbox needs only one mount.

Linux refuses links and renames between mounts, and the directories' usual parents also hold other sessions. A session's
root, `<data>/.session-roots/<session>`, mirrors the data directory. The sandbox mounts it there, so no path changes.

- To *gather* a directory is to exchange it atomically with a link in the root. Its usual path then leads to it through
  that link. To *scatter* is the reverse. A crash at any point leaves every directory reachable at its usual path.
- Each agent and each attempt holds a `Pin`. The last one to be released scatters the directories, because earlier
  releases do not follow the links. The kernel releases the pins of a process that dies.
- Pins and the mutex for moves are byte-range locks on one file, so they also work between the workers of a host.

Package managers need this, because they hard-link files from a cache in the home. A permanent move would prevent a
downgrade. Two other designs were rejected. If seccomp intercepts the calls, a signal can make an ordinary rename fail.
A sandbox with only Landlock forbids the mounts that an agent's own sandbox needs.
"""

import errno
import fcntl
import os
import stat
import struct
import time

from oah.adapters.agents.host import libc

ROOTS = ".session-roots"
_MOVABLE = ("work", "homes", "tmp")
_FLOCK = struct.Struct("hhqqi4x")
_MUTEX_SECONDS = 30
"""Moves take milliseconds, so a longer wait means that the mutex belongs to a suspended process."""
_OPEN, _CLOSED = 0o755, 0o555
"""The modes of the mirrored parents. They are closed so that agents do not leave files in them."""


class Pin:
    """A lock that keeps a session's directories below its sandbox root, instead of at their usual paths.

    `data` is the resolved data directory.

    The constructor, `gather` and `scatter` raise OSError.
    """

    def __init__(self, data: str, session_id: str) -> None:
        self._data, self.root = data, root_path(data, session_id)
        self._offset = int.from_bytes(session_id.encode()) % (2**61 - 1) * 2
        os.makedirs(os.path.dirname(self.root), exist_ok=True)
        os.chmod(os.path.dirname(self.root), 0o711)  # An agent's user must reach its root.
        self._file = os.open(os.path.join(data, ROOTS, ".lock"), os.O_RDWR | os.O_CREAT, 0o600)
        try:
            self._lock_mutex()
            self._lock(fcntl.F_RDLCK, self._offset)
            self._unlock_mutex()
        except OSError:
            self._close()
            raise

    def gather(self, directories: list[str], mount_points: list[str]) -> None:
        """Move the directories into the root, and create the mount points that the sandbox needs there."""
        self._lock_mutex()
        parents = sorted({*self._list_parents(path) for path in (*directories, *mount_points)})
        try:
            for parent in parents:
                _open_parent(parent)
            for path in directories:
                _gather(path, self._mirror(path))
            for path in mount_points:
                _create_mount_point(path, self._mirror(path))
            for parent in parents:
                os.chmod(parent, _CLOSED & os.stat(self._data).st_mode if parent == self.root else _CLOSED)
        finally:
            self._unlock_mutex()

    def scatter(self) -> None:
        """Move the session's directories back to their usual paths, even if other pins exist.

        A remaining agent can no longer reach them by name.
        """
        self._lock_mutex()
        try:
            _scatter(self.root, self._data)
        finally:
            self._unlock_mutex()

    def release(self) -> OSError | None:
        """Release the pin, and move the directories back to their usual paths if it was the session's last pin.

        An error is returned instead of raised, and the next release tries again.
        """
        if self._file < 0:
            return None
        try:
            self._lock_mutex()
            other = fcntl.fcntl(self._file, fcntl.F_OFD_GETLK, _FLOCK.pack(fcntl.F_WRLCK, 0, self._offset, 1, 0))
            if _FLOCK.unpack(other)[0] == fcntl.F_UNLCK:
                _scatter(self.root, self._data)
        except OSError as error:
            return error
        finally:
            self._close()
        return None

    def _mirror(self, path: str) -> str:
        return self.root + path.removeprefix(self._data)

    def _list_parents(self, path: str) -> list[str]:
        names = path.removeprefix(self._data).split("/")
        return [self.root + "/".join(names[:end]) for end in range(1, len(names))]

    def _lock_mutex(self) -> None:
        deadline = time.monotonic() + _MUTEX_SECONDS
        while True:
            try:
                return self._lock(fcntl.F_WRLCK, self._offset + 1)
            except BlockingIOError:
                if time.monotonic() > deadline:
                    raise
            time.sleep(0.001)

    def _unlock_mutex(self) -> None:
        self._lock(fcntl.F_UNLCK, self._offset + 1)

    def _lock(self, kind: int, offset: int, length: int = 1) -> None:
        fcntl.fcntl(self._file, fcntl.F_OFD_SETLK, _FLOCK.pack(kind, 0, offset, length, 0))

    def _close(self) -> None:
        try:
            self._lock(fcntl.F_UNLCK, self._offset, 2)  # A child between fork and exec shares the descriptor.
        except OSError:
            pass
        os.close(self._file)
        self._file = -1


def temporary_storage(data: str, session_id: str) -> str:
    """Return the directory that holds a session's /tmp and /var/tmp. It is never moved."""
    return f"{data}/tmp/{session_id}"


def root_path(data: str, session_id: str) -> str:
    """Return the path of a session's root."""
    return os.path.join(data, ROOTS, session_id)


def is_movable(data: str, path: str) -> bool:
    """Return whether a session's directory is at its default place. Other hosts may share any other place."""
    return path.startswith(tuple(os.path.join(data, name, "") for name in _MOVABLE))


def scatter_unpinned(data: str) -> list[OSError]:
    """Scatter the directories that a dead worker left gathered, and return the failures."""
    failures = []
    for name in os.listdir(os.path.join(data, ROOTS)) if os.access(os.path.join(data, ROOTS), os.R_OK) else ():
        try:
            if not name.startswith(".") and (failure := Pin(data, name).release()):
                failures.append(failure)
        except OSError as error:
            failures.append(error)
    return failures


def usual_path(resolved: str) -> str:
    """Translate a resolved path below a session's root into its usual path in the data directory.

    The usual path is also the one that programs see inside the sandbox. Any other path is returned unchanged.
    """
    data, separator, rest = resolved.partition(f"/{ROOTS}/")
    return f"{data}/{rest.partition('/')[2]}".rstrip("/") if separator else resolved


def resolve(path: str | os.PathLike[str]) -> str:
    """Resolve all links except those to gathered directories."""
    return usual_path(os.path.realpath(path))


def is_gathered(path: str | os.PathLike[str]) -> bool:
    """Return whether the path is the link to a gathered directory."""
    return ROOTS in _read_link(path).split("/")


def open_exact(path: str) -> int | None:
    """Open a resolved path with O_PATH. Return None if it is unreachable or now leads through another link."""
    try:
        descriptor = os.open(path, os.O_PATH)
    except FileNotFoundError, NotADirectoryError, PermissionError:
        return None
    if usual_path(os.readlink(f"/proc/self/fd/{descriptor}")) == path:
        return descriptor
    os.close(descriptor)
    return None


def _open_parent(path: str) -> None:
    if not os.path.lexists(path):
        os.mkdir(path)
    if not _is_directory(path):
        raise OSError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), path)
    os.chmod(path, _OPEN)


def _gather(path: str, mirror: str) -> None:
    target = _link_target(path, mirror)
    if _read_link(path) == target:
        return
    if not _is_directory(path):
        raise OSError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), path)
    if _is_directory(mirror):  # An earlier copy, whose link was deleted. It is removed with the session.
        os.rename(mirror, f"{mirror}.{time.time_ns()}")
    if _read_link(mirror) != target:
        os.symlink(target, mirror)
    _exchange(path, mirror)


def _create_mount_point(path: str, mirror: str) -> None:
    if os.path.lexists(mirror):
        return
    if os.path.isdir(path):
        os.mkdir(mirror, _CLOSED)
    else:
        os.close(os.open(mirror, os.O_CREAT | os.O_EXCL, 0))


def _scatter(mirror: str, path: str) -> None:
    """Move back the directories below `mirror`, and remove what `gather` created. Any other file stays."""
    if not _is_directory(mirror):
        return
    if _read_link(path) == _link_target(path, mirror):
        _exchange(mirror, path)
        os.unlink(mirror)
        return
    os.chmod(mirror, _OPEN)
    for name in os.listdir(mirror) if _is_directory(path) else ():
        inner, usual = os.path.join(mirror, name), os.path.join(path, name)
        status = os.lstat(inner)
        if _read_link(inner) == _link_target(usual, inner) or (status.st_mode, status.st_size) == (stat.S_IFREG, 0):
            os.unlink(inner)
        else:
            _scatter(inner, usual)
    try:
        os.rmdir(mirror)
    except OSError as error:
        if error.errno != errno.ENOTEMPTY:
            raise


def _exchange(directory: str, link: str) -> None:
    try:
        libc.exchange(directory, link)
    except PermissionError:  # A directory must be writable to get a new parent, and an agent can change its mode.
        mode = stat.S_IMODE(os.lstat(directory).st_mode)
        os.chmod(directory, mode | stat.S_IWUSR)
        try:
            libc.exchange(directory, link)
            directory = link
        finally:
            os.chmod(directory, mode)


def _link_target(path: str, mirror: str) -> str:
    """Return the target for the link from `path` to `mirror`.

    It is relative, to survive a move of the data directory.
    """
    return os.path.relpath(mirror, os.path.dirname(path))


def _read_link(path: str | os.PathLike[str]) -> str:
    try:
        return os.readlink(path)
    except OSError:
        return ""


def _is_directory(path: str) -> bool:
    return os.path.isdir(path) and not os.path.islink(path)
