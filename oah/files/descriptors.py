"""Raise a server's limit on open files, without passing the higher one on to agents.

A program that uses `select` fails on a descriptor over 1,023, and some close every descriptor up to the limit.
"""

import resource
from contextlib import suppress

_WANTED = 65_536
_inherited: list[tuple[int, int]] = []
"""The soft and hard limits on open files from before `raise_limit`. Empty if they were not raised."""


def get_limit() -> int:
    """Return how many descriptors this process may open."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def raise_limit() -> None:
    """Raise the soft limit as far as the hard one allows, up to 65,536. A higher one stays."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = min(hard, _WANTED)
    if soft < wanted:
        with suppress(OSError, ValueError):  # The allowance for held requests then follows the lower limit.
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            _inherited.append((soft, hard))


def restore_limit(pid: int) -> None:
    """Give a new child the limit with which this process started. Call this before the child gets any work."""
    if _inherited:
        with suppress(ProcessLookupError):
            resource.prlimit(pid, resource.RLIMIT_NOFILE, _inherited[0])
