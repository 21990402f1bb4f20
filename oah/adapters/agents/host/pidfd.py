"""Open process descriptors, also on Python builds that lack `os.pidfd_open`."""

import ctypes
import errno
import os

_SYS_PIDFD_OPEN = 434  # The same number on x86-64 and ARM64.


def open_pidfd(pid: int) -> int:
    """Return a descriptor that becomes readable when the process exits. Raises OSError."""
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    libc = ctypes.CDLL(None, use_errno=True)
    descriptor: int = libc.syscall(ctypes.c_long(_SYS_PIDFD_OPEN), ctypes.c_long(pid), ctypes.c_long(0))
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


def open_pidfd_if_supported(pid: int) -> int:
    """Return a process descriptor, or -1 if the kernel or a seccomp filter does not offer the call.

    Without a descriptor, the worker and the PTY host detect each other's exit when their socket closes.
    """
    try:
        return open_pidfd(pid)
    except OSError as error:
        if error.errno in (errno.ENOSYS, errno.EPERM):
            return -1
        raise
