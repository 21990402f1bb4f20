"""Handle lost leases and stop requests reported by the SQL liveness mark."""

import logging
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass

from oah.ports.store.protocol import StopRequest
from oah.ports.telemetry import Telemetry
from oah.runtime.threads import start_thread
from oah.worker.capacity.slots import Slots
from oah.worker.dispatch.warm_agent_evictor import WarmAgentEvictor
from oah.worker.execution.hooks import HookRunner
from oah.worker.state.assignments import LeaseLost
from oah.worker.state.lease_table import LeaseEntry, LeaseTable
from oah.worker.state.waiting_runs import WaitingRuns

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class LeaseLossHandler:
    """Runs in the liveness mark thread. `poll_waiting` triggers a check of the waiting runs."""

    table: LeaseTable
    slots: Slots
    waiting: WaitingRuns
    evictor: WarmAgentEvictor
    hooks: HookRunner
    _: KW_ONLY
    telemetry: Telemetry
    poll_waiting: Callable[[], None]

    def lost(self, entries: list[LeaseEntry]) -> None:
        """Close the agents of sessions that this worker no longer owns, without recording outcomes."""
        ids = {(entry.session_id, entry.token) for entry in entries}
        log.warning("sessions lost: %s", ", ".join(sorted(session for session, _ in ids)))
        self.telemetry.count("oah_leases_lost_total", len(ids), how="told")
        for assignment in self.slots.working:
            if (assignment.fence.session_id, assignment.fence.token) in ids:
                assignment.stop(LeaseLost())
        for assignment in self.waiting.all():
            if (assignment.fence.session_id, assignment.fence.token) in ids:
                assignment.stop(LeaseLost())
                self.waiting.end(assignment)
        warm = [entry.session_id for entry in entries if entry.phase == "parked"]
        if warm:
            start_thread(self.evictor.evict, args=(warm,))

    def stop_runs(self, stops: tuple[StopRequest, ...]) -> None:
        """Flag runs to stop. Their slot threads notice within 250 ms."""
        new_stops = {stop.fence: stop for stop in stops if self.table.request_stop(stop)}
        for assignment in [*self.slots.working, *self.waiting.all()] if new_stops else ():
            stop = new_stops.get(assignment.fence)
            if stop is not None:
                self.hooks.on_cancel(assignment, by=stop.by, reason=stop.reason.value)
        if new_stops:
            self.poll_waiting()
