"""Generate IDs, nonces and random numbers.

An ID is a prefix and a ULID in lower case. IDs from one process sort in creation order, and IDs from different
processes sort by millisecond. If the clock steps back, the last timestamp is reused until the clock catches up.
"""

import random
import secrets
import threading
import time
from collections.abc import Callable
from datetime import datetime

from ulid import ULID, ULIDGenerator


class SystemIds:
    """Thread-safe `Ids` implementation that uses the operating system's random source."""

    def __init__(self, *, milliseconds: Callable[[], int] = lambda: time.time_ns() // 1_000_000) -> None:
        self._milliseconds = milliseconds
        self._lock = threading.Lock()
        self._last_ms = 0
        self._generator = ULIDGenerator()
        self._random = random.SystemRandom()

    def new(self, kind: str) -> str:
        with self._lock:
            self._last_ms = max(self._last_ms, self._milliseconds())
            ulid = self._generator.generate(self._last_ms)
        return f"{kind}_{str(ulid).lower()}"

    def nonce(self) -> str:
        return secrets.token_hex(16)

    def random_fraction(self) -> float:
        return self._random.random()


def read_creation_time(identifier: str) -> datetime | None:
    """Return the time at which an ID was generated, or None if it has another form."""
    try:
        return ULID.from_str(identifier.partition("_")[2].upper()).datetime
    except ValueError, OverflowError:
        return None
