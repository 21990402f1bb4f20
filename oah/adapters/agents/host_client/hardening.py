"""Protect a process's secrets from other processes of the same user."""

from oah.adapters.agents.host import libc


def make_undumpable() -> None:
    """Disable core dumps and deny same-user access to /proc/PID/{environ,fd,mem}.

    The flag is reset by exec, so each process must call this itself, right after reading its settings. The same user
    can still send signals to the process. A container's init process has the same environment and stays dumpable, so
    only the sandbox hides it from an agent of the same user.
    """
    libc.prctl(libc.PR_SET_DUMPABLE, 0)
