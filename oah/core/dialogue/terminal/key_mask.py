"""Hide run keys in terminal output, so that a user who may only read a run cannot act as that run."""

from __future__ import annotations

import re

_KEY = re.compile(rb"(oahr\.[\w-]{1,64}\.\d{1,10}\.)([0-9a-f]{1,64})")
_MAX_KEY_BYTES = 145


class RunKeyMask:
    """Replaces the secret part of each key with asterisks. Output keeps its length and is never held back."""

    def __init__(self) -> None:
        self._tail = b""

    def feed(self, data: bytes) -> bytes:
        """Return the next chunk of the stream with its keys masked. A key may span chunks."""
        start, window = len(self._tail), self._tail + data
        self._tail = window[-_MAX_KEY_BYTES:]
        return _KEY.sub(lambda key: key[1] + b"*" * len(key[2]), window)[start:]
