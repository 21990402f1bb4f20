"""Detect resource pressure, during which a worker opens no slots and claims no sessions.

Pressure starts when a metric reaches its threshold. Hysteresis and a minimum duration prevent flapping.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum

RUN_MEMORY_BYTES = 256 * 1024 * 1024
RUN_DISK_BYTES = 1024 * 1024 * 1024


class Resource(StrEnum):
    """A monitored host resource."""

    MEMORY = "memory"
    LOAD = "load"
    DISK = "disk"


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """Current resource usage. None means that a value cannot be measured.

    `memory` and `disk` are fractions from 0 to 1. `load` is runnable agent threads per usable CPU. The `_free` values
    are bytes, and None when a container's memory limit or the number of inodes is the constraint. `memory_total` is the
    number of bytes of which `memory` is a fraction.
    """

    memory: float | None = None
    load: float | None = None
    disk: float | None = None
    memory_free: int | None = None
    disk_free: int | None = None
    memory_total: int | None = None

    def get(self, resource: Resource) -> float | None:
        """Return the usage of one resource."""
        return {Resource.MEMORY: self.memory, Resource.LOAD: self.load, Resource.DISK: self.disk}[resource]

    def has_room_for_a_run(self, resource: Resource) -> bool:
        """Return whether enough is free in absolute terms, however small a fraction that is."""
        if resource is Resource.MEMORY:
            return (self.memory_free or 0) >= RUN_MEMORY_BYTES
        return resource is Resource.LOAD or (self.disk_free or 0) >= RUN_DISK_BYTES


@dataclass(frozen=True, slots=True, kw_only=True)
class PressureRules:
    """Pressure thresholds in the units of `Usage`. A threshold of 0 disables its check.

    Pressure lasts at least `hold`, and ends when usage falls below `threshold * (1 - hysteresis)`.
    """

    memory: float = 0.92
    load: float = 8.0
    disk: float = 0.95
    hysteresis: float = 0.05
    hold: timedelta = timedelta(seconds=10)
    soft: frozenset[Resource] = frozenset()
    """Resources whose thresholds an idle worker ignores while enough is free for one run.

    This lets runs start on a laptop whose memory or disk is mostly used by other programs.
    """

    def threshold(self, resource: Resource) -> float:
        """Return the threshold for one resource."""
        return {Resource.MEMORY: self.memory, Resource.LOAD: self.load, Resource.DISK: self.disk}[resource]


@dataclass(frozen=True, slots=True)
class Pressure:
    """Resources under pressure, with their monotonic start times. Truthy if there are any."""

    since: Mapping[Resource, float] = frozendict()

    def __bool__(self) -> bool:
        return bool(self.since)

    @property
    def names(self) -> tuple[str, ...]:
        """Names of the resources under pressure."""
        return tuple(str(resource) for resource in Resource if resource in self.since)


def evaluate_pressure(
    usage: Usage, rules: PressureRules, before: Pressure, *, now: float, idle: bool = False
) -> Pressure:
    """Return the new pressure state. A resource that cannot be measured is not under pressure."""
    since: dict[Resource, float] = {}
    for resource in Resource:
        if idle and resource in rules.soft and usage.has_room_for_a_run(resource):
            continue
        started_at = before.since.get(resource)
        if _is_under_pressure(usage.get(resource), rules.threshold(resource), rules, started=started_at, now=now):
            since[resource] = now if started_at is None else started_at
    return Pressure(since)


def _is_under_pressure(
    value: float | None, threshold: float, rules: PressureRules, *, started: float | None, now: float
) -> bool:
    if value is None or threshold <= 0:
        return False
    if started is None:
        return value >= threshold
    if now - started < rules.hold.total_seconds():
        return True
    return value >= threshold * (1 - rules.hysteresis)
