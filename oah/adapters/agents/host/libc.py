"""System calls that the standard library does not offer in every supported Python version."""

import ctypes
import os

PR_SET_PDEATHSIG, PR_SET_DUMPABLE, PR_SET_CHILD_SUBREAPER, PR_SET_NO_NEW_PRIVS = 1, 4, 36, 38
_SETRESUID, _SETRESGID, _RENAMEAT2 = {"x86_64": (117, 119, 316), "aarch64": (147, 149, 276)}.get(
    os.uname().machine, (-1, -1, -1)
)
_AT_FDCWD, _RENAME_EXCHANGE = -100, 2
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


def exchange(first: str, second: str) -> None:
    """Swap two paths atomically. Raises OSError."""
    call("syscall", _RENAMEAT2, _AT_FDCWD, os.fsencode(first), _AT_FDCWD, os.fsencode(second), _RENAME_EXCHANGE)
