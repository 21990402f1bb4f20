"""How lanes share the idle slots of a worker when their agents weigh differently.

A claim names only lanes whose agents fit into what is idle, lanes of one weight at a time and each weight in its turn.
Light runs would take every slot that comes free from under a heavy one: when a heavy lane has waited for a while,
nothing lighter is claimed until there is room for one of it. A weight is never more than all slots of the worker.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from oah.core.model.lane import Lane

RESERVE_AFTER_SECONDS = 5.0
"""Seconds that a lane with ready sessions may find too few idle slots before they are saved for it."""


@dataclass(frozen=True, slots=True)
class LaneShare:
    """One claim: its lanes, and how many sessions of them fit. Without lanes it is for sessions that were parked here:
    their agents are there already."""

    lanes: tuple[Lane, ...]
    want: int


class LaneShares:
    """Thread safe."""

    def __init__(self, lanes: tuple[Lane, ...], weight: Callable[[str], int], *, slots: int) -> None:
        self._slots = slots
        self._weight = weight
        self._lanes = lanes
        weights = sorted({self.weight(lane.profile) for lane in lanes})
        self._groups = {each: tuple(lane for lane in lanes if self.weight(lane.profile) == each) for each in weights}
        self._lock = threading.Lock()
        self._remaining: list[int] = []
        self._turn = 0
        self._waiting_since: dict[int, float] = {}
        self._reserved_weight: int | None = None
        self.max_idle_slots: Callable[[], int] = lambda: slots
        """How many slots could be idle at once: none are saved for what would not fit then either."""

    def weight(self, profile: str) -> int:
        """How many slots an agent of this profile takes here."""
        return min(max(self._weight(profile), 1), self._slots)

    @property
    def weights(self) -> dict[str, int]:
        """Of the profiles whose agents take more than one."""
        found = {lane.profile: self.weight(lane.profile) for lane in self._lanes}
        return {profile: weight for profile, weight in found.items() if weight > 1}

    @property
    def mixed(self) -> bool:
        """Whether lanes weigh differently."""
        return len(self._groups) > 1

    @property
    def heaviest(self) -> int:
        """The most that one agent takes."""
        return max(self._groups, default=1)

    @property
    def reserved_lanes(self) -> tuple[Lane, ...]:
        """The lanes that slots are saved for."""
        with self._lock:
            return () if self._reserved_weight is None else self._groups[self._reserved_weight]

    @property
    def has_remaining(self) -> bool:
        """Whether lanes of another weight are still to be looked at, since the last ``begin``."""
        return bool(self._remaining)

    def claimable_lanes(self, idle: int) -> tuple[Lane, ...]:
        """The lanes of which a session could be started now."""
        with self._lock:
            if self._reserved_weight is None and self.heaviest <= idle:
                return self._lanes
            fit = {weight for weight in self._groups if self._can_claim(weight, idle)}
        return tuple(lane for lane in self._lanes if self.weight(lane.profile) in fit)

    def begin(self) -> None:
        """There may be something in any lane."""
        with self._lock:
            weights = list(self._groups)
            self._turn += 1
            start = self._turn % len(weights) if weights else 0
            self._remaining = weights[start:] + weights[:start]

    def next(self, idle: int) -> LaneShare:
        """What to claim, of the weights that are left."""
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
        """So many sessions are ready; called every second or so where lanes weigh differently. ``now``: monotonic. A
        weight that has not had its turn since counts as unmet, also while it would fit: others may be faster."""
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
