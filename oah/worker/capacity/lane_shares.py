"""Share a worker's idle slots among lanes with different slot weights.

Each claim covers lanes of one weight that fits, and the weights take turns. To prevent starvation, slots are reserved
for a lane that has waited too long, until one of its runs fits. Weights are capped at the worker's slot count.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from oah.core.model.dispatch.lane import Lane

RESERVE_AFTER_SECONDS = 5.0
"""Seconds that a lane with ready sessions may wait before slots are reserved for it."""


@dataclass(frozen=True, slots=True)
class LaneShare:
    """The lanes and session count for one claim. Without lanes, it claims only this worker's parked sessions."""

    lanes: tuple[Lane, ...]
    want: int


class LaneShares:
    """Thread-safe allocation of slots among lanes."""

    def __init__(
        self, lanes: tuple[Lane, ...], weight: Callable[[str], int], *, slots: int, max_idle_slots: Callable[[], int]
    ) -> None:
        self._slots = slots
        self._weight = weight
        self._lock = threading.Lock()
        self._remaining: list[int] = []
        self._turn = 0
        self._waiting_since: dict[int, float] = {}
        self._reserved_weight: int | None = None
        self.max_idle_slots = max_idle_slots
        """Returns the most slots that could be idle at once. Larger reservations are ignored."""
        self.set_lanes(lanes)

    def set_lanes(self, lanes: tuple[Lane, ...]) -> None:
        """Set the lanes that share the slots."""
        weights = sorted({self.weight(lane.profile) for lane in lanes})
        groups = {each: tuple(lane for lane in lanes if self.weight(lane.profile) == each) for each in weights}
        with self._lock:
            self._lanes, self._groups = lanes, groups
            self._remaining = [weight for weight in self._remaining if weight in groups]
            self._waiting_since = {weight: at for weight, at in self._waiting_since.items() if weight in groups}
            if self._reserved_weight not in groups:
                self._reserved_weight = None

    def weight(self, profile: str) -> int:
        """Return the number of slots that a profile's agent occupies on this worker."""
        return min(max(self._weight(profile), 1), self._slots)

    @property
    def weights(self) -> dict[str, int]:
        """Slot weights of the profiles that need more than one slot."""
        found = {lane.profile: self.weight(lane.profile) for lane in self._lanes}
        return {profile: weight for profile, weight in found.items() if weight > 1}

    @property
    def mixed(self) -> bool:
        """Whether the lanes have different weights."""
        return len(self._groups) > 1

    @property
    def heaviest(self) -> int:
        """The largest slot weight."""
        return max(self._groups, default=1)

    @property
    def reserved_lanes(self) -> tuple[Lane, ...]:
        """The lanes for which slots are reserved."""
        with self._lock:
            return () if self._reserved_weight is None else self._groups[self._reserved_weight]

    @property
    def has_remaining(self) -> bool:
        """Whether any weights remain to be tried since the last `begin`."""
        return bool(self._remaining)

    def claimable_lanes(self, idle: int) -> tuple[Lane, ...]:
        """Return the lanes that could start a session in the idle slots."""
        with self._lock:
            if self._reserved_weight is None and self.heaviest <= idle:
                return self._lanes
            fit = {weight for weight in self._groups if self._can_claim(weight, idle)}
        return tuple(lane for lane in self._lanes if self.weight(lane.profile) in fit)

    def begin(self) -> None:
        """Start a new round over all weights, rotating which goes first."""
        with self._lock:
            weights = list(self._groups)
            self._turn += 1
            start = self._turn % len(weights) if weights else 0
            self._remaining = weights[start:] + weights[:start]

    def next(self, idle: int) -> LaneShare:
        """Return the claim for the next remaining weight that fits."""
        with self._lock:
            if not self._remaining and not self.mixed:
                self._remaining = list(self._groups)
            while self._remaining:
                weight = self._remaining.pop(0)
                if self._can_claim(weight, idle):
                    self._waiting_since.pop(weight, None)
                    if self._reserved_weight == weight:
                        self._reserved_weight = None
                    return LaneShare(self._groups[weight], idle // weight)
        return LaneShare((), idle)

    def update_demand(self, ready: Mapping[Lane, int], *, now: float) -> None:
        """Update reservations from ready counts, about once a second. `now` is monotonic.

        A weight counts as waiting until it gets a claim, even if it fits, because other weights may take the slots
        first.
        """
        with self._lock:
            for weight, lanes in self._groups.items():
                if any(ready.get(lane, 0) for lane in lanes):
                    self._waiting_since.setdefault(weight, now)
                else:
                    self._waiting_since.pop(weight, None)
            due = [weight for weight, since in self._waiting_since.items() if now - since >= RESERVE_AFTER_SECONDS]
            if self._reserved_weight not in self._waiting_since:
                self._reserved_weight = None
            if self._reserved_weight is None and due:
                self._reserved_weight = min(due, key=lambda weight: self._waiting_since[weight])

    def _can_claim(self, weight: int, idle: int) -> bool:
        reserved = self._reserved_weight
        return weight <= idle and (reserved in (None, weight) or reserved > self.max_idle_slots())
