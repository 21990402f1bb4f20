"""Generate IDs, nonces and random numbers.

An ID is a 48-bit millisecond timestamp followed by 80 bits, encoded in lower-case Crockford base 32. Those bits start
at a random value each millisecond and are incremented within it. IDs from one process sort in creation order, and IDs
from different processes sort by millisecond. If the clock steps back, the last timestamp is reused until the clock
catches up.
"""

from __future__ import annotations

import random
import secrets
import threading
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import lru_cache

_ALPHABET = "0123456789abcdefghjkmnpqrstvwxyz"
_DIGIT_PAIRS = [high + low for high in _ALPHABET for low in _ALPHABET]
_RANDOM_BITS = 80
_LENGTH = 26


class SystemIds:
    """Thread-safe `Ids` implementation that uses the operating system's random source."""

    def __init__(self, *, milliseconds: Callable[[], int] = lambda: time.time_ns() // 1_000_000) -> None:
        self._milliseconds = milliseconds
        self._lock = threading.Lock()
        self._last_ms = -1
        self._tail = 0
        self._random = random.SystemRandom()

    def new(self, kind: str) -> str:
        with self._lock:
            now_ms = self._milliseconds()
            if now_ms > self._last_ms:
                self._last_ms = now_ms
                # Leave the top bit clear so that incrementing within a millisecond cannot overflow.
                self._tail = secrets.randbits(_RANDOM_BITS - 1)
            else:
                self._tail += 1
            number = (self._last_ms << _RANDOM_BITS) | self._tail
        return f"{kind}_{_leading_digits(number >> 10)}{_DIGIT_PAIRS[number & 1023]}"

    def nonce(self) -> str:
        return secrets.token_hex(16)

    def random_fraction(self) -> float:
        return self._random.random()


def read_creation_time(identifier: str) -> datetime | None:
    """Return the time at which an ID was generated, or None if it has another form."""
    digits = identifier.partition("_")[2]
    if len(digits) != _LENGTH or not digits.startswith("0") or digits.strip(_ALPHABET):
        return None
    number = sum(_ALPHABET.index(digit) << 5 * place for place, digit in enumerate(reversed(digits)))
    return datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=number >> _RANDOM_BITS)


@lru_cache(maxsize=1)
def _leading_digits(number: int) -> str:
    """Encode all but the last two digits of an ID. Consecutive IDs usually share the result, so it is cached."""
    return "".join([_DIGIT_PAIRS[number >> shift & 1023] for shift in range(5 * _LENGTH - 20, -1, -10)])
