"""Link and rename files between the mounts of a sandbox, on behalf of a program inside it.

The sandbox mounts a session's directories separately, and Linux refuses links and renames between mounts. Outside the
sandbox, the directories are on one mount. This module runs there, with the agent's file access.

It must never do more than the caller could do with a copy. Paths are therefore resolved in the caller's own view, and
must lead to writable mounts and to the same inodes outside. Every other call is left to the kernel.
"""

from __future__ import annotations

import errno
import os
import resource
import stat

from oah.adapters.agents.host import libc
from oah.adapters.agents.host.sandbox.seccomp import PausedCall

_AT_FDCWD, _AT_SYMLINK_FOLLOW = -100, 0x400
_RENAME_NOREPLACE, _RENAME_EXCHANGE = 1, 2
_PATH_MAX = 4096
_FILE_CAPABILITIES = 0x1F
"""The capabilities that override ownership and permissions."""
_RLIMIT_RTTIME = 15
_LONGEST_RTTIME = 1 << 62


class _Unsafe(Exception):
    """The call must be left to the kernel."""


def execute(paused: PausedCall) -> int | None:
    """Carry out a call that crosses mounts, and return its error number or 0. Return None for any other call."""
    if paused.name == "landlock_restrict_self":
        return decline(paused)
    operation = _Operation(paused)
    try:
        return operation.run()
    except (OSError, _Unsafe):
        return None
    finally:
        operation.close()


def decline(paused: PausedCall) -> int | None:
    """Answer like `execute`, but leave all links and renames to the kernel. Does not wait for any file system."""
    return _mark_restricted(paused.thread) if paused.name == "landlock_restrict_self" else None


def _mark_restricted(thread: int) -> int | None:
    """Exclude a process and its future children, because their Landlock rules cannot be read.

    The mark is a lower hard limit for real-time CPU use. Children inherit it, and nothing in the sandbox can raise it.
    """
    try:
        soft, hard = (_LONGEST_RTTIME if each < 0 else each for each in resource.prlimit(thread, _RLIMIT_RTTIME))
        resource.prlimit(thread, _RLIMIT_RTTIME, (min(soft, hard - 1), hard - 1))
    except (OSError, ValueError):
        return errno.EPERM
    return None


class _Operation:
    """One link or rename, and the descriptors that were opened for it."""

    def __init__(self, paused: PausedCall) -> None:
        self._paused = paused
        self._proc = b"/proc/%d/" % paused.thread
        self._descriptors: list[int] = []
        self._root = -1

    def close(self) -> None:
        for descriptor in self._descriptors:
            os.close(descriptor)

    def run(self) -> int | None:
        old_base, old, new_base, new, flags = self._read_arguments()
        (old_parent, old_name), (new_parent, new_name) = _split(old), _split(new)
        is_link = self._paused.name.startswith("link")
        if flags & ~(_AT_SYMLINK_FOLLOW if is_link else _RENAME_NOREPLACE | _RENAME_EXCHANGE):
            return None
        if (old_base, old_parent) == (new_base, new_parent) and not (is_link and flags):
            return None
        self._root = self._keep(os.open(self._proc + b"root", os.O_PATH))
        source = self._resolve(old_base, old, follow=bool(flags)) if is_link else self._resolve(old_base, old_parent)
        target = self._resolve(new_base, new_parent)
        if libc.mount_id(source) == libc.mount_id(target):
            return None
        self._check_caller()
        if not is_link:
            self._check_no_mounts(source, old_name)
            self._check_no_mounts(target, new_name)
        source, target = self._open_outside(source), self._open_outside(target)
        self._paused.check_waiting()
        try:
            if is_link:
                os.link(b"/proc/self/fd/%d" % source, new_name, dst_dir_fd=target)
            else:
                libc.rename(source, old_name, target, new_name, flags)
        except OSError as error:
            return error.errno
        return 0

    def _read_arguments(self) -> tuple[int, bytes, int, bytes, int]:
        """Return the arguments in the form of renameat2(2) and linkat(2)."""
        name, values = self._paused.name, self._paused.arguments
        if name in ("link", "rename"):
            values = [_AT_FDCWD, values[0], _AT_FDCWD, values[1], 0]
        memory = self._keep(os.open(self._proc + b"mem", os.O_RDONLY))
        flags = 0 if name == "renameat" else _to_int(values[4])
        old, new = _read_path(memory, values[1]), _read_path(memory, values[3])
        return _to_int(values[0]), old, _to_int(values[2]), new, flags

    def _resolve(self, base: int, path: bytes, *, follow: bool = True) -> int:
        """Open a path as the caller sees it."""
        if not path.startswith(b"/"):
            link = self._proc + (b"cwd" if base == _AT_FDCWD else b"fd/%d" % base)
            directory = os.readlink(link)
            if not os.path.samestat(os.stat(link), os.fstat(self._keep(libc.open_in_root(self._root, directory)))):
                raise _Unsafe  # It was deleted or covered.
            path = directory + b"/" + path
        return self._keep(libc.open_in_root(self._root, path, follow=follow))

    def _check_caller(self) -> None:
        """Require that the caller has not given up any of this process's file access."""
        if (
            _read_credentials(self._proc) != _read_credentials(b"/proc/self/")
            or os.readlink(self._proc + b"root") != b"/"
            or resource.prlimit(self._paused.thread, _RLIMIT_RTTIME)[1] != resource.getrlimit(_RLIMIT_RTTIME)[1]
        ):
            raise _Unsafe

    def _check_no_mounts(self, directory: int, name: bytes) -> None:
        """Require that an entry neither is nor contains a mount point. Moving it would uncover a hidden path."""
        try:
            entry = self._keep(os.open(name.rstrip(b"/"), os.O_PATH | os.O_NOFOLLOW, dir_fd=directory))
        except FileNotFoundError:
            return
        if libc.mount_id(entry) != libc.mount_id(directory):
            raise _Unsafe
        if stat.S_ISDIR(os.fstat(entry).st_mode):
            prefix = b"".join(b"\\%03o" % byte if byte in b" \t\n\\" else b"%c" % byte for byte in _path_of(entry))
            with open(self._proc + b"mountinfo", "rb") as mounts:
                if any(line.split(b" ")[4].startswith(prefix + b"/") for line in mounts):
                    raise _Unsafe

    def _open_outside(self, inside: int) -> int:
        outside = self._keep(os.open(_path_of(inside), os.O_PATH | os.O_NOFOLLOW))
        if os.statvfs(inside).f_flag & os.ST_RDONLY or not os.path.samestat(os.fstat(inside), os.fstat(outside)):
            raise _Unsafe
        return outside

    def _keep(self, descriptor: int) -> int:
        self._descriptors.append(descriptor)
        return descriptor


def _to_int(register: int) -> int:
    return (register + 0x80000000) % 0x100000000 - 0x80000000


def _read_path(memory: int, address: int) -> bytes:
    path, end, _ = os.pread(memory, _PATH_MAX, address % (1 << 56)).partition(b"\0")  # without ARM's address tag
    if not (path and end):
        raise _Unsafe
    return path


def _split(path: bytes) -> tuple[bytes, bytes]:
    """Split off the last component. It keeps its trailing slashes, which demand a directory."""
    start = path.rstrip(b"/").rfind(b"/") + 1
    if path[start:].rstrip(b"/") in (b"", b".", b".."):
        raise _Unsafe
    return path[:start], path[start:]


def _path_of(descriptor: int) -> bytes:
    return os.readlink(b"/proc/self/fd/%d" % descriptor)


def _read_credentials(proc: bytes) -> tuple[bytes, bytes, list[bytes], int]:
    """Return the user, group, supplementary groups and capabilities with which a process accesses files."""
    with open(proc + b"status", "rb") as file:
        status = {name: value.split() for name, _, value in (line.partition(b":") for line in file)}
    return status[b"Uid"][3], status[b"Gid"][3], status[b"Groups"], int(status[b"CapEff"][0], 16) & _FILE_CAPABILITIES
