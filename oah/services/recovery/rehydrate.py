"""Rebuild Redis from SQL under a new epoch.

Claims are blocked while the epoch is `rebuilding`. Leases, holds, caps and pauses are restored first, so no claim can
take a session from a live owner. The epoch then opens and the ready sets are filled, oldest first. Active runs continue
and no data is wiped. Every step is idempotent, so the next leader can finish an interrupted rebuild.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from itertools import batched

from oah.core.model.ids import EpochId, RunId, SessionId
from oah.ports.broker.protocol import EnqueueRequest
from oah.ports.store.protocol import QueuedSession
from oah.ports.store.store import Store
from oah.services.decision_log import DecisionLog
from oah.services.dispatch import caps
from oah.services.dispatch.placement import SessionPlacement

RESTORED_SCORE_OFFSET = 1e10
"""Seconds subtracted from queue timestamps, so that restored sessions sort by age and before all new ones."""


@dataclass(frozen=True, slots=True)
class RebuildResult:
    """The numbers of entries that a rebuild has restored from SQL to Redis.

    `opened` says whether the rebuild got far enough to let workers claim sessions again. If it is false, the next
    leader must finish the rebuild.
    """

    owners: int
    held: int
    ready: int
    deferred: int
    opened: bool


@dataclass(frozen=True, slots=True)
class Rehydrator:
    """Rebuilds the leases, holds and queues in Redis from SQL.

    The first `keep` queued sessions are sorted by age in memory. Their scores in Redis order the rest.
    """

    store: Store
    places: SessionPlacement
    lease: timedelta
    decisions: DecisionLog
    page: int = 1_000
    keep: int = 100_000

    def __call__(self, epoch: EpochId, should_continue: Callable[[], bool]) -> RebuildResult:
        """Run a full rebuild. After `Unavailable` or `EpochMismatch`, the next pass starts over."""
        owners = self._restore_owners(epoch, should_continue)
        held, waiting, rest = self._restore_holds(epoch, should_continue)
        caps.sync_limits(self.store.pauses, self.store.access, self.places.broker, epoch)
        opened = should_continue() and self.places.broker.open(epoch)
        ready = deferred = 0
        if opened:
            self.decisions.record("epoch", epoch, "opened", f"{owners} owners, {held} held")
            waiting.sort(key=lambda each: each.oldest_age, reverse=True)
            ready = self._fill(epoch, waiting, should_continue)
            ready += self._fill_rest(epoch, rest, should_continue)
            deferred = self._enqueue_deferred(epoch, should_continue)
        return RebuildResult(owners, held, ready, deferred, opened)

    def _restore_owners(self, epoch: EpochId, should_continue: Callable[[], bool]) -> int:
        """Give each owner a full lease, since recovery waits that long after the epoch opens anyway."""
        count = 0
        after: SessionId | None = None
        while should_continue():
            rows = self.store.owners.list_owners(limit=self.page, after=after)
            count += sum(self.places.restore(epoch, rows, {row.session_id: self.lease for row in rows}))
            if len(rows) < self.page:
                break
            after = rows[-1].session_id
        return count

    def _restore_holds(
        self, epoch: EpochId, should_continue: Callable[[], bool]
    ) -> tuple[int, list[QueuedSession], SessionId | None]:
        """Restore holds. Return their count, the first eligible sessions and a cursor for the rest."""
        held = 0
        waiting: list[QueuedSession] = []
        after: SessionId | None = None
        rest: SessionId | None = None
        while should_continue():
            sessions = self.store.queues.list_queued_sessions(epoch, after=after, limit=self.page)
            holding = [each for each in sessions if each.holds]  # owned sessions stay parked
            self.places.put(epoch, holding)
            held += len(holding)
            if rest is None:
                waiting += [each for each in sessions if each.ready_class is not None and not each.holds]
                if len(waiting) >= self.keep:
                    rest = sessions[-1].session_id
            if len(sessions) < self.page:
                break
            after = sessions[-1].session_id
        return held, waiting, rest

    def _fill(self, epoch: EpochId, sessions: Sequence[QueuedSession], should_continue: Callable[[], bool]) -> int:
        now = self.store.now()
        count = 0
        for part in batched(sessions, self.page):
            if not should_continue():
                break
            scores = {each.session_id: now - each.oldest_age.total_seconds() - RESTORED_SCORE_OFFSET for each in part}
            self.places.put_and_mark_enqueued(epoch, part, scores)
            count += len(part)
        return count

    def _fill_rest(self, epoch: EpochId, after: SessionId | None, should_continue: Callable[[], bool]) -> int:
        count = 0
        while after is not None and should_continue():
            sessions = self.store.queues.list_queued_sessions(epoch, after=after, limit=self.page)
            waiting = [each for each in sessions if each.ready_class is not None and not each.holds]
            waiting.sort(key=lambda each: each.oldest_age, reverse=True)
            count += self._fill(epoch, waiting, should_continue)
            after = sessions[-1].session_id if len(sessions) == self.page else None
        return count

    def _enqueue_deferred(self, epoch: EpochId, should_continue: Callable[[], bool]) -> int:
        count = 0
        after: RunId | None = None
        while should_continue():
            runs = self.store.queues.list_deferred_runs(after=after, limit=self.page)
            self.places.enqueue(
                epoch,
                [
                    EnqueueRequest(r.session_id, r.run_id, r.lane, r.workspace_id, r.ready_class, due_in=r.due_in)
                    for r in runs
                ],
            )
            self.places.mark_enqueued(epoch, [each.run_id for each in runs])
            count += len(runs)
            if len(runs) < self.page:
                break
            after = runs[-1].run_id
        return count
