"""Recognize the pools that `oah exec` creates for single sessions."""

import re

POOL_PREFIX = "private-"


def is_exec_pool(pool: str) -> bool:
    """Return whether a pool's name has the form that `oah exec` generates. A user's pool may have the same prefix."""
    return re.fullmatch(POOL_PREFIX + "[0-9a-f]{12}", pool) is not None
