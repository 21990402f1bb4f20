"""Detect jumps in the Redis and database clocks. Recovery pauses for one lease period after a jump.

Each clock is compared with the leader's CLOCK_BOOTTIME, because two servers on one host would jump together. A sample's
uncertainty is its round-trip time, and only movement beyond that counts. A sample that takes more than half the margin
is inconclusive and suspends recovery for that pass.

Each sample is compared with all samples from the last lease period, to catch small steps that add up.
"""

from dataclasses import dataclass
from datetime import timedelta


@dataclass(frozen=True, slots=True)
class ClockJumpRules:
    """The limits for detecting a jump.

    Attributes:
        lease: The duration of a session's lease.
        margin: The largest clock error within one lease that cannot make two agents of a session overlap.
    """

    lease: timedelta
    margin: timedelta


@dataclass(frozen=True, slots=True)
class ClockSample:
    """A server clock value, read between two CLOCK_BOOTTIME values. All are in seconds."""

    before: float
    clock: float
    after: float

    @property
    def uncertainty(self) -> float:
        """Seconds of uncertainty."""
        return self.after - self.before

    def drift_since(self, earlier: ClockSample) -> float:
        """Return the signed drift in seconds since `earlier` that measurement uncertainty cannot explain."""
        low = (self.clock - self.after) - (earlier.clock - earlier.before)
        high = (self.clock - self.before) - (earlier.clock - earlier.after)
        if low > 0:
            return low
        return min(high, 0.0)


@dataclass(frozen=True, slots=True)
class ClockState:
    """Jump detection state for one clock. Create a new one for each leadership term."""

    samples: tuple[ClockSample, ...] = ()
    hold_until: float = 0.0
    """CLOCK_BOOTTIME in seconds."""
    last_step: float = 0.0
    imprecise: bool = False

    def is_suspended(self, boottime: float) -> bool:
        """Return whether recovery must be suspended."""
        return self.imprecise or boottime < self.hold_until


def create_clock_state(boottime: float, rules: ClockJumpRules) -> ClockState:
    """Create the initial state. A new leader has no baseline, so recovery waits for one lease period."""
    return ClockState(hold_until=boottime + rules.lease.total_seconds())


def record_clock_sample(seen: ClockState, reading: ClockSample, rules: ClockJumpRules) -> ClockState:
    """Add a sample and return the new state, suspending recovery if the clock has jumped."""
    if reading.uncertainty > rules.margin.total_seconds() / 2:
        return ClockState(seen.samples, seen.hold_until, seen.last_step, imprecise=True)
    steps = [reading.drift_since(earlier) for earlier in seen.samples]
    step = max(steps, key=abs, default=0.0)
    oldest = reading.before - rules.lease.total_seconds()
    recent = tuple(sample for sample in seen.samples if sample.before >= oldest)
    if abs(step) > rules.margin.total_seconds():
        hold = reading.after + rules.lease.total_seconds()
        return ClockState((reading,), max(hold, seen.hold_until), step)
    return ClockState((*recent, reading), seen.hold_until, seen.last_step)
