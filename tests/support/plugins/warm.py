"""Fork server that starts test fleets quickly, one per pytest process."""

import os
import sys
from functools import cache

_ENVIRONMENT: dict[str, str] = {}


def record_environment() -> None:
    """Record the variables that all tests share. The server forks only processes that have the same ones."""
    _ENVIRONMENT.update(os.environ)


@cache
def _nursery():
    from oah.testing.nursery import Nursery

    return Nursery(_ENVIRONMENT or None)


def warm():
    """Return the fork server on Linux, or a starter of fresh processes elsewhere."""
    from oah.cli.supervisor.process import spawn_child

    return _nursery() if sys.platform == "linux" else spawn_child


def pytest_unconfigure() -> None:
    if _nursery.cache_info().currsize:
        _nursery().close()
