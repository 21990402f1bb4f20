"""Delete data past its retention period, in batches, removing dependent data first.

A blob is deleted before the row that references it. A crash in between leaves a dangling reference, which readers treat
as a missing recording and the next scan removes. The opposite order would leak the file.
"""

import logging
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from oah.core.model.storage.artifact import home_archive_prefix, run_blob_prefixes, transcript_key
from oah.core.policy.maintenance.retention import PruneStep, RetentionKind, RetentionRules, plan_pruning
from oah.core.policy.storage import setup_cache
from oah.ports.blobs import Blobs
from oah.ports.broker.protocol import WorkerRegistry
from oah.ports.clock import Clock
from oah.ports.features import FeatureMaintenance
from oah.ports.store.maintenance.retention import RetentionCursor, RetentionStore
from oah.ports.telemetry import Telemetry

log = logging.getLogger(__name__)

_NEVER_SKIPPED = (RetentionKind.RECORDINGS, RetentionKind.HOMES)
"""The kinds of data of which a scan deletes every expired item.

Their rows stay for weeks afterwards. The next scan therefore starts where the last one ended, instead of reading those
rows again.
"""


@dataclass(slots=True)
class RetentionPruner:
    """Deletes expired data, `window` rows at a time.

    `registry` protects the rows of live workers; without it, no worker rows are deleted. Scan cursors are kept between
    passes. Raises `Unavailable`.
    """

    store: RetentionStore
    blobs: Blobs
    registry: WorkerRegistry | None
    telemetry: Telemetry
    rules: RetentionRules
    window: int = 500
    windows: int | None = 8
    """Maximum batches per kind of data in one pass. None scans to the end."""
    clock: Clock = field(kw_only=True)
    features: Sequence[FeatureMaintenance] = field(kw_only=True)
    backlogs: dict[RetentionKind, datetime] = field(default_factory=dict, init=False)
    """The kinds whose scans the last passes did not finish, with the time since which their next records are due."""
    _marks: dict[RetentionKind, RetentionCursor] = field(default_factory=dict)

    def __call__(
        self, should_continue: Callable[[], bool] = lambda: True, *, dry_run: bool = False, only_backlogs: bool = False
    ) -> dict[RetentionKind, int]:
        """Run one pass and return the number deleted per kind. A dry run only counts."""
        counts: dict[RetentionKind, int] = {}
        for due in plan_pruning(self.rules):
            lacks_registry = due.kind is RetentionKind.WORKERS and self.registry is None
            if lacks_registry or (only_backlogs and due.kind not in self.backlogs):
                continue
            counts[due.kind] = 0
            alive = self._list_live_workers() if due.kind is RetentionKind.WORKERS else ()
            for _ in range(self.windows or 1_000_000_000):
                if not should_continue():
                    return counts
                count, cursor = self._prune_batch(due, self._marks.get(due.kind), alive, dry_run=dry_run)
                counts[due.kind] += count
                if cursor is None:
                    self._end_scan(due.kind, dry_run=dry_run)
                    break
                self._record_backlog(due, cursor, has_deleted=count > 0)
        return counts

    def _list_live_workers(self) -> set[str]:
        return set() if self.registry is None else {worker.id for worker in self.registry.list_workers()}

    def _end_scan(self, kind: RetentionKind, *, dry_run: bool) -> None:
        self.backlogs.pop(kind, None)
        if dry_run or kind not in _NEVER_SKIPPED:
            self._marks.pop(kind, None)

    def _record_backlog(self, due: PruneStep, cursor: RetentionCursor, *, has_deleted: bool) -> None:
        self._marks[due.kind] = cursor
        if has_deleted and cursor.at is not None:
            self.backlogs[due.kind] = cursor.at + due.age
        else:  # Records that must stay are not overdue, but those behind them may be.
            self.backlogs.setdefault(due.kind, self.clock.now())

    def _prune_batch(
        self, due: PruneStep, after: RetentionCursor | None, alive: Collection[str], *, dry_run: bool
    ) -> tuple[int, RetentionCursor | None]:
        match due.kind:
            case RetentionKind.RECORDINGS:
                count, cursor = self._prune_recordings(due.age, after, dry_run=dry_run)
            case RetentionKind.HOMES:
                count, cursor = self._prune_homes(due.age, after, dry_run=dry_run)
            case RetentionKind.RUNS:
                count, cursor = self._prune_runs(due.age, after, dry_run=dry_run)
            case RetentionKind.SETUPS:
                count, cursor = self._prune_setups(dry_run=dry_run), None
            case RetentionKind.BUS_MESSAGES:
                count = sum(each.prune(due.kind, due.age, limit=self.window, dry_run=dry_run) for each in self.features)
                cursor = RetentionCursor(()) if count >= self.window and not dry_run else None
            case _:
                done = self.store.prune(due.kind, due.age, after=after, limit=self.window, keep=alive, dry_run=dry_run)
                count, cursor = done.count, done.mark
        if count and not dry_run:
            self.telemetry.count("oah_pruned_total", count, what=str(due.kind))
        return count, cursor

    def _prune_recordings(
        self, age: timedelta, after: RetentionCursor | None, *, dry_run: bool
    ) -> tuple[int, RetentionCursor | None]:
        found = self.store.find_expired_recordings(age, after=after, limit=self.window)
        if dry_run or not found.items:
            return len(found.items), found.mark
        transcripts = [transcript_key(each.run_id, each.attempt) for each in found.items]
        list(self.blobs.map_requests(self.blobs.delete, transcripts))
        deleted = sum(self.blobs.map_requests(self.blobs.delete, [each.key for each in found.items]))
        if missing := len(found.items) - deleted:
            log.warning("%d expired recordings were not found; check that workers use the same blob store", missing)
        self.store.clear_recording_refs(found.items)
        return deleted, found.mark

    def _prune_homes(
        self, age: timedelta, after: RetentionCursor | None, *, dry_run: bool
    ) -> tuple[int, RetentionCursor | None]:
        """Delete home archives. Directories are handled by `oah/services/maintenance/home_cleanup.py`."""
        found = self.store.find_expired_archives(age, after=after, limit=self.window)
        if found.ids and not dry_run:
            self._delete_below([home_archive_prefix(session_id) for session_id in found.ids])
            self.store.clear_archive_refs(found.ids)
        return len(found.ids), found.mark

    def _prune_setups(self, *, dry_run: bool) -> int:
        """Delete expired entries of the setup cache, and those of interrupted saves.

        Each entry's record is deleted before its other blobs. Returns the number of entries.
        """
        prefix = home_archive_prefix(setup_cache.ROOT)
        entries = {
            key: f"{setup_cache.ROOT}/{key.removeprefix(prefix)}".rpartition("/")[0] for key in self.blobs.keys(prefix)
        }
        expired = setup_cache.find_expired_entries(entries.values(), now=self.clock.now().timestamp())
        for key in sorted(entries, key=lambda key: not key.endswith(f"/{setup_cache.RECORD}")):
            if entries[key] in expired and not dry_run:
                self.blobs.delete(key)
        return len(expired)

    def _prune_runs(
        self, age: timedelta, after: RetentionCursor | None, *, dry_run: bool
    ) -> tuple[int, RetentionCursor | None]:
        found = self.store.find_prunable_runs(age, after=after, limit=self.window, with_events=dry_run)
        if dry_run:
            return len(found.ids), found.mark
        list(self.blobs.map_requests(self.blobs.delete, found.blobs))
        # No row references the recordings of lost attempts or the results of retried ones.
        self._delete_below([*run_blob_prefixes(run_id) for run_id in found.ids])
        return self.store.prune_runs(found.ids, age), found.mark

    def _delete_below(self, prefixes: Sequence[str]) -> None:
        def delete_all(prefix: str) -> int:
            return sum(self.blobs.delete(key) for key in list(self.blobs.keys(prefix)))

        list(self.blobs.map_requests(delete_all, prefixes))
