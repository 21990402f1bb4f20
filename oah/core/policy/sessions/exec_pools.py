"""Name and recognize the pools that `oah exec` creates for single sessions."""

import re

_PREFIX = "private-"
RANDOM_BYTES = 6


def name_exec_pool(random: bytes) -> str:
    """Return the name of a new pool, given `RANDOM_BYTES` random bytes."""
    return _PREFIX + random.hex()


def is_exec_pool(pool: str) -> bool:
    """Return whether a pool's name has the form that `oah exec` generates. A user's pool may have the same prefix."""
    return re.fullmatch(f"{_PREFIX}[0-9a-f]{{{2 * RANDOM_BYTES}}}", pool) is not None
