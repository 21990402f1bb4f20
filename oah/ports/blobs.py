"""Blob storage for recordings, transcripts and large results. SQL rows refer to blobs by key.

A key is a relative path of at most 512 bytes. Its parts consist of `[A-Za-z0-9._-]`, are separated by `/` and must not
start with a dot.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Protocol

from oah.errors import PayloadTooLarge, RequestError

MAX_BYTES = 128 * 1024 * 1024
_KEY = re.compile(r"(?!.*(?:\A|/)\.)[A-Za-z0-9._-]+(?:/[A-Za-z0-9._-]+)*\Z")


class Blobs(Protocol):
    """Named byte strings that any process can read, even after the writer has exited.

    Raises:
        RequestError: `invalid_key`.
        PayloadTooLarge: `blob_too_large` if a write would exceed the size limit. Nothing is written.
        Unavailable: `blobs_unavailable` if the storage is unreachable or full.
    """

    def put(self, key: str, data: bytes) -> None:
        """Create or replace a blob atomically."""

    def append(self, key: str, data: bytes) -> int:
        """Append to a blob, creating it if needed, and return its new size.

        Each key must have a single writer. Concurrent readers may see only a prefix of `data`.
        """

    def get(self, key: str, *, limit: int | None = None) -> bytes | None:
        """Return the blob, or its first `limit` bytes. Return None if the key does not exist."""

    def chunks(self, key: str, *, offset: int = 0, size: int = 65536) -> Iterator[bytes]:
        """Yield the blob in chunks from `offset`. A missing key yields nothing."""

    def size(self, key: str) -> int | None:
        """Return the blob's size in bytes, or None if the key does not exist."""

    def keys(self, prefix: str = "") -> Iterator[str]:
        """Yield the keys that start with `prefix`, in no particular order."""

    def sizes(self, prefix: str) -> Iterator[tuple[str, int]]:
        """Yield each key that starts with `prefix`, with its size in bytes. The size may exclude appended data."""

    def delete(self, key: str) -> bool:
        """Delete a blob and return whether it existed. Idempotent."""

    def map_requests[T](self, request: Callable[[str], T], names: Iterable[str]) -> Iterable[T]:
        """Work like `map` for a function that calls this store, but overlap the calls if that is faster."""


def check_key(key: str) -> None:
    """Raise `invalid_key` unless every store accepts the key."""
    if len(key) > 512 or not _KEY.match(key):
        raise RequestError(f"invalid blob key {key[:80]!r}", code="invalid_key")


def check_size(key: str, size: int, limit: int) -> None:
    """Raise `blob_too_large` if `size` exceeds the limit."""
    if size > limit:
        raise PayloadTooLarge(f"blob {key} would have {size} bytes, more than {limit}", code="blob_too_large")


def read_up_to(blobs: Blobs, key: str, limit: int | None) -> bytes | None:
    """Implement `get` with `chunks` and `size`."""
    data = bytearray()
    for chunk in blobs.chunks(key):
        data += chunk
        if limit is not None and len(data) >= limit:
            return bytes(data[:limit])
    return bytes(data) if data or blobs.size(key) is not None else None
