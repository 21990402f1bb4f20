"""Enqueue runs that were committed to SQL but did not reach Redis. Idempotent and safe in any process."""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.ids import EpochId
from oah.ports.broker.protocol import EnqueueRequest
from oah.ports.store.protocol import AcceptedRun, QueueStore
from oah.ports.telemetry import Telemetry
from oah.services.dispatch.placement import SessionPlacement


def build_enqueue_entries(accepted: Iterable[AcceptedRun]) -> list[EnqueueRequest]:
    """Build the broker's entries for accepted runs. A run that waits for other runs gets one only at its release."""
    return [_build_entry(each) for each in accepted if not each.run.awaits_predecessors]


def _build_entry(accepted: AcceptedRun) -> EnqueueRequest:
    run = accepted.run
    return EnqueueRequest(
        run.session_id,
        run.id,
        accepted.lane,
        run.workspace_id,
        accepted.ready_class,
        due_in=accepted.due_in,
        priority=run.priority,
        is_first=run.position < 1,
    )


@dataclass(frozen=True, slots=True)
class RelayRuns:
    """Retries missed enqueues. Runs younger than `older_than` are left to the submitting process."""

    store: QueueStore
    places: SessionPlacement
    telemetry: Telemetry
    older_than: timedelta
    limit: int = 1_000

    def __call__(self, epoch: EpochId) -> int:
        """Enqueue up to `limit` runs that have not reached Redis, oldest first, and return their number.

        After `Unavailable`, `Backpressure` or `EpochMismatch`, the next pass retries.
        """
        runs = self.store.pending_enqueue(epoch, older_than=self.older_than, limit=self.limit)
        if not runs:
            return 0
        self.places.enqueue(epoch, build_enqueue_entries(runs))
        self.places.mark_enqueued(epoch, [each.run.id for each in runs])
        self.telemetry.count("oah_relay_enqueued_total", len(runs))
        return len(runs)
