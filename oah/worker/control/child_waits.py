"""Free the slot of a run while it waits for its children. Its turn continues in its own thread.

The wait is stored in SQL, and a command announces it. Meanwhile the session is parked in Redis and counts against no
cap. When the last child ends, it becomes claimable in the `resume` class, ahead of new work. The run returns to
`running` only once it has a slot, which is the state its agent waits for.
"""

import threading
from collections.abc import Callable

from oah.core.model.ids import SessionId
from oah.errors import LeaseError, Unavailable
from oah.ports.broker.epochs import EpochSource
from oah.ports.broker.protocol import Broker, FreeRequest, TargetPlacement
from oah.ports.store.fleet.commands import WorkerCommand
from oah.worker.capacity.slots import Slots
from oah.worker.state.assignments import Assignment
from oah.worker.state.lease_table import LeaseTable
from oah.worker.state.waiting_runs import WaitingRuns


class ChildWaitHandler:
    """Frees a run's slot for other work while the run waits for its child runs. Thread-safe."""

    def __init__(
        self,
        table: LeaseTable,
        slots: Slots,
        waiting: WaitingRuns,
        *,
        broker: Broker,
        epochs: EpochSource,
        freed: Callable[[], None],
    ) -> None:
        self._broker = broker
        self._epochs = epochs
        self._table = table
        self._slots = slots
        self._waiting = waiting
        self._freed = freed
        self._lock = threading.Lock()
        self._pending_parks: dict[SessionId, FreeRequest] = {}
        """Sessions parked locally but not yet in Redis."""

    def __call__(self) -> None:
        """Retry pending Redis updates and poll all waiting runs. The loop retries on `Unavailable`."""
        self._flush_parks()
        self._waiting()

    def lend(self, command: WorkerCommand) -> None:
        """Lend a run's slot unless its turn has ended. On `Unavailable`, Redis is updated later."""
        assignment = self._find_assignment(command)
        if assignment is None or not self._table.set_waiting_for_children(assignment.fence):
            return
        fence = assignment.fence
        self._waiting.add_child_wait(assignment, int(command.data["number"]))
        if not self._slots.lend(assignment):  # the turn has just ended
            self._waiting.remove_child_wait(assignment)
            return
        with self._lock:
            self._pending_parks[fence.session_id] = FreeRequest(fence.session_id, fence.token, TargetPlacement.PARKED)
        self._freed()
        self._flush_parks()

    def _find_assignment(self, command: WorkerCommand) -> Assignment | None:
        for assignment in self._slots.working:
            if (assignment.fence.run_id, assignment.fence.attempt) == (command.run_id, command.attempt):
                return assignment
        return None

    def _flush_parks(self) -> None:
        with self._lock:
            park_requests = [
                free for session_id, free in self._pending_parks.items() if self._waiting.has_child_wait(session_id)
            ]
            self._pending_parks = {free.session_id: free for free in park_requests}
        if not park_requests:
            return
        epochs = self._epochs
        try:
            self._broker.free(epochs.current(), park_requests)
        except LeaseError as error:
            epochs.refresh()
            raise Unavailable(f"cannot park the session; will retry: {error.message}") from error
        with self._lock:
            for free in park_requests:
                self._pending_parks.pop(free.session_id, None)
