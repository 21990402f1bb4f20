"""Remember the last snapshot of recently saved sessions, so that their next save need not download it."""

import threading

from oah.adapters.homes.snapshots.format import Snapshot

_MAX_BYTES = 2 * 1024 * 1024


class RecentSnapshots:
    """A thread-safe cache by blob key. A record never changes, so an entry cannot be outdated."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._records: dict[str, bytes] = {}
        self._bytes = 0

    def take(self, key: str | None) -> Snapshot | None:
        """Remove and return a snapshot."""
        with self._lock:
            record = self._remove(key or "")
        return Snapshot.decode(record) if record else None

    def add(self, key: str, snapshot: Snapshot) -> None:
        """Add a snapshot, and drop the oldest ones that no longer fit."""
        record = snapshot.encode()
        with self._lock:
            self._remove(key)
            self._records[key] = record
            self._bytes += len(record)
            while self._bytes > _MAX_BYTES:
                self._remove(next(iter(self._records)))

    def _remove(self, key: str) -> bytes:
        record = self._records.pop(key, b"")
        self._bytes -= len(record)
        return record
