"""Select the lanes from which a worker claims. They change with its profiles' health, its pools and its use."""

from collections.abc import Callable
from dataclasses import dataclass

from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.worker import WorkerUse
from oah.core.model.storage.home import HomeMode
from oah.core.policy.dispatch.breaker import Withdrawal
from oah.worker.broken_profiles import BrokenProfiles
from oah.worker.profile_checks import ProfileChecks
from oah.worker.rules import ProfileRules
from oah.worker.served_pools import ServedPools
from oah.worker.sole_session import SoleSession


@dataclass(frozen=True, slots=True, kw_only=True)
class LaneSelection:
    """Reads the current lanes from the worker's shared state. `WorkerContext` describes the attributes."""

    lanes: tuple[Lane, ...]
    profile: Callable[[str], ProfileRules]
    profile_checks: ProfileChecks
    broken_profiles: BrokenProfiles
    place: str | None
    sole_session: SoleSession | None
    served_pools: ServedPools | None

    @property
    def use(self) -> WorkerUse | None:
        """The lifecycle stage of a single-use worker, which serves only one session. None for any other worker."""
        return None if self.sole_session is None else self.sole_session.use

    @property
    def takes_new_sessions(self) -> bool:
        """Whether the worker may take a new session. A single-use worker may do so only until it has had one."""
        return self.use in (None, WorkerUse.FRESH)

    @property
    def served_lanes(self) -> tuple[Lane, ...]:
        """The lanes (queues for one pool and profile) that this worker currently serves.

        A lane is left out if its profile has a pending or failed check, or has been left to healthy workers.
        """
        return self._list_lanes(Withdrawal.NONE)

    def _list_lanes(self, *withdrawals: Withdrawal) -> tuple[Lane, ...]:
        if self.served_pools is not None:
            return self.served_pools.lanes
        unserved = self.profile_checks.unserved
        broken = self.broken_profiles
        if not (unserved or broken.entries):
            return self.lanes
        checked = (lane for lane in self.lanes if lane.profile not in unserved)
        return tuple(lane for lane in checked if broken.get_withdrawal(lane.profile) in withdrawals)

    @property
    def home_lanes(self) -> tuple[Lane, ...]:
        """Host-specific lanes for sessions whose home is on this host."""
        if self.place is None or self.use is WorkerUse.SPENT:
            return ()
        lanes = self._list_lanes(Withdrawal.NONE, Withdrawal.PORTABLE)
        rules = ((lane, self.profile(lane.profile).home) for lane in lanes)
        return tuple(
            lane.with_host(self.place) for lane, each in rules if each is not None and each.mode != HomeMode.SHARED
        )

    @property
    def all_lanes(self) -> tuple[Lane, ...]:
        """All lanes from which this worker may claim."""
        return (*self.served_lanes, *self.home_lanes) if self.takes_new_sessions else self.home_lanes
