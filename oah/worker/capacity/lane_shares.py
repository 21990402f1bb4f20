"""Track the slot weights of a worker's lanes, and its wait for the slots of a heavy run.

Weights are capped at the worker's slot count.
"""

from collections.abc import Callable

from oah.core.model.dispatch.lane import Lane
from oah.core.policy.dispatch.heavy_runs import HeavyWait


class LaneShares:
    """The number of slots that a run of each lane takes. Any thread may read it.

    Attributes:
        lanes: The lanes that share the slots.
        weights: The slot weights of the profiles that need more than one slot.
        distinct_weights: The slot weights that occur. There is at least one.
        heaviest: The largest slot weight.
        heavy_wait: The wait for a run that is next but does not fit. Only the claimer replaces it.
    """

    def __init__(self, lanes: tuple[Lane, ...], weight: Callable[[str], int], *, slots: int) -> None:
        self._slots = slots
        self._weight = weight
        self.heavy_wait = HeavyWait()
        self.set_lanes(lanes)

    def set_lanes(self, lanes: tuple[Lane, ...]) -> None:
        """Set the lanes that share the slots."""
        found = {lane.profile: self.weight(lane.profile) for lane in lanes}
        self.lanes = lanes
        self.weights = {profile: weight for profile, weight in found.items() if weight > 1}
        self.distinct_weights = frozenset(found.values() or [1])
        self.heaviest = max(self.distinct_weights)

    def weight(self, profile: str) -> int:
        """Return the number of slots that a profile's agent occupies on this worker."""
        return min(max(self._weight(profile), 1), self._slots)

    @property
    def reserved_lanes(self) -> tuple[Lane, ...]:
        """The lanes for which idle slots are kept."""
        wait = self.heavy_wait
        if wait.keeps_until is None:
            return ()
        return tuple(lane for lane in self.lanes if self.weight(lane.profile) == wait.slots)

    def claimable_lanes(self, idle: int) -> tuple[Lane, ...]:
        """Return the lanes that could start a session in the idle slots."""
        if self.heaviest <= idle:
            return self.lanes
        return tuple(lane for lane in self.lanes if self.weight(lane.profile) <= idle)
