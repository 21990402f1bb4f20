"""System calls that the standard library does not offer in every supported Python version."""

from __future__ import annotations

import ctypes
import errno
import os
import struct

PR_SET_PDEATHSIG, PR_SET_DUMPABLE, PR_SET_CHILD_SUBREAPER, PR_SET_NO_NEW_PRIVS = 1, 4, 36, 38
_OPENAT2, _RESOLVE_NO_MAGICLINKS, _RESOLVE_IN_ROOT = 437, 0x2, 0x10
_STATX, _RENAMEAT2 = {"x86_64": (332, 316), "aarch64": (291, 276)}.get(os.uname().machine, (-1, -1))
_SETRESUID, _SETRESGID = {"x86_64": (117, 119), "aarch64": (147, 149)}.get(os.uname().machine, (-1, -1))
_AT_EMPTY_PATH, _STATX_MNT_ID, _STATX_SIZE, _STATX_MNT_ID_OFFSET = 0x1000, 0x1000, 256, 144
_RESOLVE_ATTEMPTS = 100
_libc = ctypes.CDLL(None, use_errno=True)


def call(function: str, *arguments: int | bytes | None) -> int:
    """Call a C library function that returns -1 on failure. Raises OSError."""
    result: int = getattr(_libc, function)(*(ctypes.c_long(a) if isinstance(a, int) else a for a in arguments))
    if result == -1:
        raise OSError(ctypes.get_errno(), f"{function}: {os.strerror(ctypes.get_errno())}")
    return result


def prctl(option: int, value: int) -> None:
    """Call prctl(2). Raises OSError."""
    call("prctl", option, value, 0, 0, 0)


def set_thread_user(uid: int) -> None:
    """Set the effective user of the calling thread. `os.seteuid` would change all threads. Raises OSError."""
    call("syscall", _SETRESUID, -1, uid, -1)


def set_thread_group(gid: int) -> None:
    """Set the effective group of the calling thread. Raises OSError."""
    call("syscall", _SETRESGID, -1, gid, -1)


def open_exact(path: str) -> int | None:
    """Open a resolved path with O_PATH. Return None if it is unreachable or now leads through a symbolic link."""
    try:
        descriptor = os.open(path, os.O_PATH)
    except (FileNotFoundError, NotADirectoryError, PermissionError):
        return None
    if os.readlink(f"/proc/self/fd/{descriptor}") == path:
        return descriptor
    os.close(descriptor)
    return None


def open_in_root(root: int, path: bytes, *, follow: bool = True) -> int:
    """Open a path with O_PATH as if `root` were the root directory. Links in /proc are refused. Raises OSError."""
    flags = os.O_PATH | os.O_CLOEXEC | (0 if follow else os.O_NOFOLLOW)
    how = struct.pack("=QQQ", flags, 0, _RESOLVE_IN_ROOT | _RESOLVE_NO_MAGICLINKS)
    for _ in range(_RESOLVE_ATTEMPTS):
        try:
            return call("syscall", _OPENAT2, root, path, how, len(how))
        except BlockingIOError:  # A rename elsewhere coincided with a lookup of "..".
            continue
    raise OSError(errno.EAGAIN, os.strerror(errno.EAGAIN))


def mount_id(descriptor: int) -> int:
    """Return the ID of the mount through which a descriptor was opened. Raises OSError."""
    status = ctypes.create_string_buffer(_STATX_SIZE)
    call("syscall", _STATX, descriptor, b"", _AT_EMPTY_PATH, _STATX_MNT_ID, ctypes.addressof(status))
    return int(struct.unpack_from("=Q", status, _STATX_MNT_ID_OFFSET)[0])


def rename(old_directory: int, old: bytes, new_directory: int, new: bytes, flags: int) -> None:
    """Call renameat2(2). Raises OSError."""
    call("syscall", _RENAMEAT2, old_directory, old, new_directory, new, flags)


def exchange(first: str, second: str) -> None:
    """Swap two paths atomically. Raises OSError."""
    rename(-100, os.fsencode(first), -100, os.fsencode(second), 2)  # AT_FDCWD and RENAME_EXCHANGE
