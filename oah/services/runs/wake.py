"""Requeue sleeping runs that have an answer, and end those that were stopped or are past their deadline.

A *sleeping* run waits for a person's answer without a process or a lease. The leader checks these runs once a second.
"""

from dataclasses import dataclass

from oah.core.model.ids import EpochId
from oah.ports.broker.protocol import Broker
from oah.ports.store.store import Store
from oah.services.dispatch.placement import SessionPlacement, force_ready_if_unheld

_BATCH_SIZE = 200


@dataclass(frozen=True, slots=True)
class WakeRuns:
    """Requeues or ends one batch of sleeping runs per call.

    With `everyone`, runs that have no answer are requeued too, and their agents ask the question again.
    """

    store: Store
    broker: Broker
    everyone: bool = False

    def __call__(self, epoch: EpochId) -> int:
        """Wake or end the sleeping runs that are due, and return their number.

        Raises `Unavailable` or `EpochMismatch`. Reconciliation then repairs Redis.
        """
        woken = self.store.questions.wake_runs(limit=_BATCH_SIZE, everyone=self.everyone)
        if woken:
            self.broker.publish_event_hints([(name, number) for *names, number in woken for name in names])
            places = SessionPlacement(self.store, self.broker)
            session_ids = [session_id for session_id, _, _ in woken]
            sessions = self.store.queues.get_queued_sessions(session_ids, epoch)
            places.put(epoch, [force_ready_if_unheld(each) for each in sessions])
            if empty := [each.session_id for each in sessions if each.ready_class is None]:  # They need no worker.
                self.broker.cancel(epoch, empty)
                places.put(epoch, self.store.queues.get_queued_sessions(empty, epoch))
        return len(woken)
