"""Decide how many new runs a worker accepts.

The worker claims by this rule and reports its result. The wait reasons, the autoscaler and the pool load use that
report, so they agree with what the worker does.

An agent reaches its usual memory some time after it starts. Until then, the difference is reserved for it. It keeps
growing with its conversation, so a share of its current memory stays reserved while it runs.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from datetime import timedelta
from statistics import median_high

from oah.core.model.fleet.capacity import Limit, Room

STARTUP_PERIOD = timedelta(minutes=2)
"""How long memory stays reserved for a new run. This includes the checkout and setup before its agent starts."""
GROWTH_SHARE = 0.25
"""The share of a running agent's memory that is reserved for its growth."""
RECENT_PEAKS = 16
"""The number of finished runs of a profile whose peak memory predicts that of the next."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Memory:
    """A worker's memory in bytes.

    Attributes:
        headroom: Memory left until the pressure threshold.
        free: Memory left until the real limit.
        reserved: Memory that running agents are still expected to allocate.
    """

    headroom: int
    free: int
    reserved: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class CapacityView:
    """A worker's occupancy.

    Attributes:
        used: Occupied slots, counted by weight.
        waiting: Runs that have a live agent but no slot.
        questions: The waiting runs that wait for a person, not for their children.
        memory: None if memory cannot be measured or its threshold is disabled.
    """

    slots: int
    used: int = 0
    waiting: int = 0
    questions: int = 0
    waiting_limit: int
    memory: Memory | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class StartedAgent:
    """A run's age, and the expected and current memory of its session in bytes."""

    age: timedelta
    expected: int
    current: int


def compute_room(view: CapacityView, *, weight: int, expected_bytes: int) -> Room:
    """Return how many more runs fit, and which limit decides that.

    Each run needs `weight` slots and `expected_bytes` of memory.
    """
    idle = max(view.slots - view.used, 0)
    rooms = [
        Room(idle // weight),
        Room(max(idle - count_excess_waiting(view.waiting, view.waiting_limit), 0) // weight, Limit.WAITING),
    ]
    if (by_memory := count_fitting_agents(view, expected_bytes)) is not None:
        rooms.append(Room(by_memory, Limit.MEMORY))
    return min(rooms, key=lambda room: room.runs)


def count_excess_waiting(waiting: int, limit: int) -> int:
    """Return the number of waiting runs over the limit. Each takes the place of one new run."""
    return max(waiting - limit, 0)


def count_fitting_agents(view: CapacityView, expected_bytes: int) -> int | None:
    """Return how many more agents fit in memory, or None if that is unknown.

    A worker without a running agent accepts one, because an estimate alone must not stop a queue for ever. The
    exception is an agent that could exhaust the memory and so kill runs that wait for a person.
    """
    memory = view.memory
    if memory is None or expected_bytes <= 0:
        return None
    fitting = max(memory.headroom - memory.reserved, 0) // expected_bytes
    if not view.used and (not view.questions or expected_bytes <= memory.free):
        return max(fitting, 1)
    return fitting


def estimate_memory(declared: int, finished: Collection[int], running: Collection[int]) -> int:
    """Return the bytes that a profile's next agent is expected to need.

    This is the largest of three values: the profile's declared memory, the mean peak of its finished runs and the mean
    peak of its running runs. Running runs have their own mean, because they may still grow and would lower the other
    one. They cannot be ignored, because the first run may take an hour to finish.
    """
    return max(declared, *(sum(peaks) // max(len(peaks), 1) for peaks in (finished, running)))


def inherit_peaks(estimates: Iterable[int]) -> list[int]:
    """Return the peaks that a new worker starts with, given the other workers' estimates for a profile.

    A new worker often starts beside a backlog, and would otherwise fill all its slots before it has measured one run.
    """
    known = [each for each in estimates if each > 0]
    return [median_high(known)] if known else []


def compute_reservation(agents: Iterable[StartedAgent]) -> int:
    """Return the bytes that running agents are still expected to allocate."""
    return sum(
        max(agent.expected - agent.current if agent.age < STARTUP_PERIOD else 0, int(agent.current * GROWTH_SHARE))
        for agent in agents
    )
