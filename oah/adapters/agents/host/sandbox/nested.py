"""Try the system calls with which an agent program builds its own sandbox inside OAH's."""

import os

from oah.adapters.agents.host.libc import call

_CLONE = {"x86_64": 56, "aarch64": 220}.get(os.uname().machine, -1)
_CLONE_NEWNS = 0x20000
_CLONE_NEWUSER = 0x10000000
_SIGCHLD = 17
_MS_REC = 0x4000
_MS_SLAVE = 0x80000


def probe() -> None:
    """Exit with 0 if the calls are allowed. A refusal ends in another status, or raises OSError."""
    child = call("syscall", _CLONE, _CLONE_NEWUSER | _CLONE_NEWNS | _SIGCHLD, 0, 0, 0, 0)
    if child:
        _, status = os.waitpid(child, 0)
        os._exit(1 if status else 0)
    call("mount", None, b"/", None, _MS_SLAVE | _MS_REC, None)
    for function, arguments in (("pivot_root", (b"", b"")), ("umount2", (b"", 0))):
        try:
            call(function, *arguments)
        except FileNotFoundError:
            pass  # A call that reports the empty path has passed the seccomp filter.
    os._exit(0)
