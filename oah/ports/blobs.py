"""Blob storage for recordings, transcripts and large results. SQL rows refer to blobs by key.

A key is a relative path of at most 512 bytes. Its parts consist of `[A-Za-z0-9._-]`, are separated by `/` and must not
start with a dot.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol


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

    def delete(self, key: str) -> bool:
        """Delete a blob and return whether it existed. Idempotent."""
