"""Enqueue runs that were committed to SQL but did not reach Redis. Idempotent and safe in any process."""

from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.ids import EpochId
from oah.ports.broker.protocol import EnqueueRequest
from oah.ports.store.protocol import AcceptedRun, QueueStore
from oah.ports.telemetry import Telemetry
from oah.services.dispatch.placement import SessionPlacement


def build_enqueue_entry(accepted: AcceptedRun) -> EnqueueRequest:
    """Build the broker's enqueue entry for an accepted run."""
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
        self.places.enqueue(epoch, [build_enqueue_entry(each) for each in runs])
        self.places.mark_enqueued(epoch, [each.run.id for each in runs])
        self.telemetry.count("oah_relay_enqueued_total", len(runs))
        return len(runs)
