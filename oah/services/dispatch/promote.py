"""Make due runs eligible and clear expired holds, first in SQL and then in Redis.

This is called *promotion*. It is idempotent, and any process may run it. Normally the leader does, but a worker steps
in if no promotion has run for two seconds. The due entries stay in Redis until SQL has been updated, so the next pass
completes an interrupted one.
"""

from dataclasses import dataclass

from oah.core.model.ids import EpochId
from oah.ports.broker.protocol import TickReply
from oah.ports.store.protocol import QueueStore
from oah.services.dispatch.host_affinity import HostAffinity
from oah.services.dispatch.placement import SessionPlacement, force_ready_if_unheld


@dataclass(frozen=True, slots=True)
class PromoteRuns:
    """Reads due entries from Redis, promotes them in SQL and makes their sessions ready."""

    store: QueueStore
    places: SessionPlacement
    bound: HostAffinity | None = None
    """Rechecks sessions that are waiting for a specific host."""
    limit: int = 1_000

    def __call__(self, epoch: EpochId) -> TickReply:
        """Promote one batch. After `Unavailable` or `EpochMismatch`, the next pass sees the unfinished entries."""
        broker = self.places.broker
        reply = broker.tick(epoch, limit=self.limit)
        if self.bound is not None:
            self.bound.check_hosts(epoch, reply.bound)
        if not reply.due and not reply.holds_ended:
            return reply
        runs = [each.run_id for each in reply.due]
        sessions = self.store.promote(runs, reply.holds_ended, epoch)
        ended = set(reply.holds_ended)
        self.places.put(epoch, [force_ready_if_unheld(each) if each.session_id in ended else each for each in sessions])
        if runs:
            broker.remove_due(epoch, runs)
        return reply
