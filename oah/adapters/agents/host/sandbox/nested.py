"""Try the system calls with which an agent program builds its own sandbox inside OAH's."""

from __future__ import annotations

import contextlib
import marshal
import os

from oah.adapters.agents.host.libc import call
from oah.adapters.agents.host.sandbox.confine import confine

_CLONE = {"x86_64": 56, "aarch64": 220}.get(os.uname().machine, -1)
_CLONE_NEWNS = 0x20000
_CLONE_NEWUSER = 0x10000000
_SIGCHLD = 17
_MS_REC = 0x4000
_MS_SLAVE = 0x80000


def main(encoded: str) -> None:
    """Exit with 0 if the calls are allowed. `encoded` holds the arguments of `confine`, marshalled, in hexadecimal."""
    confine(*marshal.loads(bytes.fromhex(encoded)))
    child = call("syscall", _CLONE, _CLONE_NEWUSER | _CLONE_NEWNS | _SIGCHLD, 0, 0, 0, 0)
    if child:
        _, status = os.waitpid(child, 0)
        os._exit(1 if status else 0)
    call("mount", None, b"/", None, _MS_SLAVE | _MS_REC, None)
    # A call that reports the empty path has passed the seccomp filter.
    with contextlib.suppress(FileNotFoundError):
        call("pivot_root", b"", b"")
    with contextlib.suppress(FileNotFoundError):
        call("umount2", b"", 0)
    os._exit(0)
