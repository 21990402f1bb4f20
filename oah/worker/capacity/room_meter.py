"""Apply the capacity policy to a worker's current state."""

from collections.abc import Iterable
from dataclasses import replace

from oah.core.model.fleet.capacity import Crowding, Limit, Offer, Room
from oah.core.model.ids import WorkerId
from oah.core.policy.dispatch.claim_order import ClaimOrderRules
from oah.core.policy.fleet import capacity
from oah.worker.capacity.lane_shares import LaneShares
from oah.worker.capacity.memory_forecast import MemoryForecast
from oah.worker.capacity.slots import Slots
from oah.worker.lane_selection import LaneSelection
from oah.worker.rules import WorkerRules
from oah.worker.state.waiting_runs import WaitingRuns


class RoomMeter:
    """Computes the worker's *room*, the number of runs of each profile that it could start now.

    The claimer and the heartbeat both use it. Thread-safe.
    """

    def __init__(
        self,
        slots: Slots,
        *,
        claim_rules: ClaimOrderRules,
        rules: WorkerRules,
        serving: LaneSelection,
        worker_id: WorkerId,
        waiting: WaitingRuns,
        shares: LaneShares,
        memory: MemoryForecast,
    ) -> None:
        self._claim_rules = claim_rules
        self._rules = rules
        self._serving = serving
        self._worker_id = worker_id
        self._slots = slots
        self._waiting = waiting
        self._shares = shares
        self.memory = memory
        self.making_room_for: str | None = None
        """A profile whose ready run has not fitted in memory for a long time. Until it fits, others have no room."""

    @property
    def waiting_count(self) -> int:
        """The number of runs that wait for an answer or for their children."""
        return len(self._waiting)

    def find_limits(self) -> dict[str, Room]:
        """Return the room of each profile that is limited by memory or by waiting runs, rather than by idle slots.

        Room can differ between workspaces. The result applies to the workspace with the most waiting runs.
        """
        return self._find_limits(self._read_view())

    def find_crowding(self) -> Crowding | None:
        """Return the workspaces whose waiting runs reduce their room on this worker, or None if there are none.

        The result also has the limits that apply to all other workspaces.
        """
        if not (charges := self._waiting.compute_charges()):
            return None
        counts = self._waiting.count_by_workspace()
        view = self._read_view()
        others = self._find_limits(replace(view, waiting_limit=view.waiting))
        return Crowding({workspace_id: counts[workspace_id] for workspace_id in charges}, others)

    def _find_limits(self, view: capacity.CapacityView) -> dict[str, Room]:
        return {profile: room for profile, room in self._compute_rooms(view).items() if room.limit}

    def count_fitting_agents(self, profiles: Iterable[str]) -> dict[str, int]:
        """Return how many more agents fit in memory, for those of the profiles whose needs are known."""
        view = self._read_view()
        counts = {each: capacity.count_fitting_agents(view, self.memory.expected_bytes(each)) for each in profiles}
        return {profile: count for profile, count in counts.items() if count is not None}

    def build_offer(self, *, accepting: bool) -> Offer:
        """Build the offer that tells other workers this worker's load and room. It omits the subagents' slots."""
        view = self._read_view()
        rooms = self._compute_rooms(view) if accepting and self._serving.takes_new_sessions else {}
        unreserved = view.slots - view.used - self._claim_rules.subagent_reserve
        runs = {profile: min(room.runs, unreserved // self.weight(profile)) for profile, room in rooms.items()}
        return Offer(
            worker_id=self._worker_id,
            slots=view.slots,
            load=view.used + view.waiting,
            room={profile: count for profile, count in runs.items() if count > 0},
            making_room=accepting and self.making_room_for is not None,
        )

    def weight(self, profile: str) -> int:
        """Return the number of slots that a run of the profile occupies."""
        return self._shares.weight(profile)

    def _compute_rooms(self, view: capacity.CapacityView) -> dict[str, Room]:
        profiles = (lane.profile for lane in self._serving.served_lanes)
        rooms = {
            each: capacity.compute_room(view, weight=self.weight(each), expected_bytes=self.memory.expected_bytes(each))
            for each in profiles
        }
        if (large := self.making_room_for) is None:
            return rooms
        return {each: room if each == large or not room.runs else Room(0, Limit.MEMORY) for each, room in rooms.items()}

    def _read_view(self) -> capacity.CapacityView:
        rules, waiting = self._rules, self._waiting.load
        return capacity.CapacityView(
            slots=rules.slots,
            used=self._slots.used,
            waiting=waiting,
            questions=max(waiting - self._waiting.child_wait_count, 0),
            waiting_limit=rules.waiting,
            memory=None if self.memory.plentiful else self.memory.read(self._slots.working),
        )
