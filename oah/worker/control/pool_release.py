"""Give up the sessions of the pools that a session worker no longer serves."""

from collections.abc import Callable
from dataclasses import dataclass

from oah.core.model.fleet.drain import AtDeadline
from oah.worker.capacity.slots import Slots
from oah.worker.served_pools import ServedPools
from oah.worker.state.assignments import Drain
from oah.worker.state.lease_table import LeaseTable
from oah.worker.state.waiting_runs import WaitingRuns
from oah.worker.state.warm_agents import WarmAgents


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolRelease:
    """Gives up the sessions of the pools that a session worker no longer serves, as a shutdown does for all pools.

    It is called repeatedly, because a claim may have been in flight when the pools changed.
    """

    pools: ServedPools
    leases: LeaseTable
    slots: Slots
    waiting: WaitingRuns
    warm_agents: WarmAgents
    deadline_action: Callable[[], AtDeadline | None]

    def __call__(self) -> None:
        """Requeue the runs of the pools that are no longer served, and close their warm agents."""
        for assignment in (*self.slots.working, *self.waiting.all()):
            if assignment.started.session.lane.pool not in self.pools.names:
                assignment.stop(Drain(self.deadline_action()))
                self.waiting.end(assignment)
        for session_id in self.warm_agents.sessions():
            lane = self.leases.get_lane(session_id)
            if lane is not None and lane.pool not in self.pools.names:
                self.warm_agents.evict([session_id])
