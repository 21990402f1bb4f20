"""Limit a workspace's submit rate with the generic cell rate algorithm (GCRA).

Any interval admits at most `burst + per_minute * minutes` runs. A client that retries when advised achieves the full
rate. The only state is one database timestamp in microseconds. It is clamped if it is too far ahead, as happens when
the clock moves back or the limit is raised.
"""

from dataclasses import dataclass
from datetime import timedelta

MINUTE_US = 60_000_000


@dataclass(frozen=True, slots=True)
class Rate:
    """Runs per minute and burst size. Both must be at least 1."""

    per_minute: int
    burst: int

    @property
    def interval_us(self) -> int:
        """Microseconds between runs at the sustained rate."""
        return max(MINUTE_US // self.per_minute, 1)


def build_rate(per_minute: int | None, burst: int | None) -> Rate | None:
    """Build a rate limit, or return None if unlimited. `burst` defaults to `per_minute`."""
    if per_minute is None:
        return None
    return Rate(per_minute, per_minute if burst is None else burst)


@dataclass(frozen=True, slots=True)
class Admitted:
    """The run is admitted. The caller must store `full_at` for the next check."""

    full_at: int


@dataclass(frozen=True, slots=True)
class Refused:
    """The rate limit is exceeded. The client can retry after `retry_after`."""

    retry_after: timedelta


def admit(full_at: int, rate: Rate, *, now_us: int) -> Admitted | Refused:
    """Try to admit one run. `full_at` is the value stored by the last admission, initially 0."""
    ahead = min(max(full_at, now_us), now_us + rate.burst * rate.interval_us)
    spare = now_us + (rate.burst - 1) * rate.interval_us
    if ahead > spare:
        return Refused(timedelta(microseconds=ahead - spare))
    return Admitted(ahead + rate.interval_us)
