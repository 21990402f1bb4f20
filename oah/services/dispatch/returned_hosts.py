"""Resume the sessions that were held for the files on a host, once that host has a worker again."""

from dataclasses import dataclass

from oah.core.model.fleet.worker import WorkerState
from oah.core.model.ids import EpochId
from oah.ports.broker.protocol import Broker
from oah.ports.store.runs.resume_state import ConversationStore
from oah.services.dispatch.placement import SessionPlacement


@dataclass(frozen=True, slots=True)
class ResumeOnReturnedHosts:
    """A duty of the leader. If its update of Redis is lost, reconciliation repairs Redis from SQL."""

    store: ConversationStore
    broker: Broker
    places: SessionPlacement

    def __call__(self, epoch: EpochId) -> None:
        """Resume each session that a worker on its host accepts. Raises `Unavailable` or `EpochMismatch`."""
        waiting = self.store.list_awaiting_host()
        if not waiting:
            return
        workers = (each for each in self.broker.list_workers() if each.state is not WorkerState.STOPPING)
        accepting = [each for each in workers if not (each.cordoned or each.draining)]
        returned = [
            session.id
            for session in waiting
            if session.home is not None
            and any(each.storage_id == session.home.place and each.serves(session.lane) for each in accepting)
        ]
        self.places.follow_holds(epoch, self.store.resume_on_host(returned))
