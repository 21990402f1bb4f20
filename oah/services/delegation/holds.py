"""Find out why the runs of a lead's children are queued, and notify the lead of runs that will not start soon."""

from collections.abc import Sequence
from functools import partial

from oah.core.model.ids import RunId
from oah.core.model.runs.run import Run, RunStatus
from oah.core.policy.delegation.texts import describe_hold
from oah.core.policy.delegation.waits import is_held
from oah.core.policy.monitoring.wait_reasons import WaitReason
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock
from oah.ports.store.protocol import RunFence
from oah.ports.store.store import Store
from oah.services.monitoring.wait_reasons import get_wait_reasons, read_dispatch_state

_CHECK_SECONDS = 5
"""The interval between checks for children that cannot start.

A check reads the state of every worker, so it runs less often than the poll for messages.
"""


def explain_queued(store: Store, broker: Broker, runs: Sequence[Run]) -> dict[RunId, WaitReason]:
    """Return the wait reason of each of these runs that is queued."""
    queued = [run for run in runs if run.status is RunStatus.QUEUED]
    if not queued:
        return {}
    return get_wait_reasons(store.wait_reasons, store.steps, partial(read_dispatch_state, broker), queued)


class HoldReporter:
    """Notifies a lead, during one call of its `wait` tool, of children whose runs will not start soon."""

    def __init__(self, store: Store, broker: Broker, clock: Clock, fence: RunFence) -> None:
        self._store = store
        self._broker = broker
        self._clock = clock
        self._fence = fence
        self._due_at = clock.monotonic()

    def report(self) -> None:
        """Queue a notice for the lead about each blocked run that has not been reported yet.

        Does nothing within `_CHECK_SECONDS` of the last check. Raises Conflict `attempt_over` if the lead's attempt has
        ended.
        """
        if self._clock.monotonic() < self._due_at:
            return
        self._due_at = self._clock.monotonic() + _CHECK_SECONDS
        queued = self._store.message_waits.list_unexplained(self._fence.session_id)
        reasons = explain_queued(self._store, self._broker, list(queued.values()))
        for name, run in queued.items():
            if (reason := reasons.get(run.id)) and is_held(reason, waited=self._clock.now() - run.created_at):
                self._store.message_waits.report_hold(self._fence, run.id, describe_hold(name, reason))
