"""Find and delete the blobs that no row refers to, as after a database restore.

Only an operator deletes them. With the wrong database, or before a newer backup is restored, every blob looks orphaned.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta

from oah.core.model.artifact import HOMES_ROOT, RUN_ROOTS
from oah.ports.blobs import Blobs
from oah.ports.clock import Clock
from oah.ports.store.session_storage import SessionStorageStore


@dataclass(frozen=True, slots=True)
class Orphan:
    """The blobs of one session or run below a prefix."""

    prefix: str
    bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Orphans:
    """Methods raise Unavailable. `read_creation_time` returns the time in an ID, if it has one."""

    store: SessionStorageStore
    blobs: Blobs
    clock: Clock
    read_creation_time: Callable[[str], datetime | None]

    def find(self, min_age: timedelta) -> list[Orphan]:
        """Return the blobs of unknown runs and sessions, and those of closed sessions that name no snapshot.

        Sessions created or closed within `min_age` are left out. A fork writes its blobs before its row.
        """
        cutoff = self.clock.now() - min_age
        sizes = self._sum_sizes(HOMES_ROOT, "ses_")
        old = [name for name in sizes if (self.read_creation_time(name) or cutoff) <= cutoff]
        orphans = [Orphan(f"{HOMES_ROOT}{name}/", sizes[name]) for name in self.store.find_without_files(old, min_age)]
        for root in RUN_ROOTS:
            sizes = self._sum_sizes(root, "run_")
            orphans += [Orphan(f"{root}{name}/", sizes[name]) for name in self.store.find_unknown_runs(list(sizes))]
        return sorted(orphans, key=lambda each: each.prefix)

    def delete(self, orphans: Iterable[Orphan], min_age: timedelta) -> list[Orphan]:
        """Delete those that are still orphaned, and return them. Their pins then no longer keep a base."""
        current = set(self.find(min_age))
        deleted = [each for each in orphans if each in current]
        for orphan in deleted:
            for key in list(self.blobs.keys(orphan.prefix)):
                self.blobs.delete(key)
        return deleted

    def _sum_sizes(self, root: str, kind: str) -> Counter[str]:
        sizes: Counter[str] = Counter()
        for key, size in self.blobs.sizes(root):
            if (name := key.split("/")[1]).startswith(kind):  # Cached setups share the sessions' root.
                sizes[name] += size
        return sizes
