"""The three types of hold that are stored as a session's `backoff`, because earlier releases know only that reason."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime

from oah.core.model.sessions.session import HoldReason


@dataclass(frozen=True, slots=True)
class RetryHold:
    """The session waits for the retry of a failed run, which is due at `until`."""

    until: datetime


@dataclass(frozen=True, slots=True)
class SleepHold:
    """The session's active run sleeps until it gets an answer. It is stored without an end."""


@dataclass(frozen=True, slots=True)
class BreakerHold:
    """A circuit breaker holds the session, at most until `until`."""

    until: datetime


Backoff = RetryHold | SleepHold | BreakerHold


def decode_backoff(
    holds: Mapping[HoldReason, datetime | None], *, breaker_until: datetime | None = None
) -> Backoff | None:
    """Return the type of a session's `backoff` hold, or None if it has none.

    `breaker_until` is the end of the hold that a breaker has recorded for the session. A caller may omit it if it only
    looks for a sleep, or for the retry of a certain run.
    """
    if HoldReason.BACKOFF not in holds:
        return None
    until = holds[HoldReason.BACKOFF]
    if until is None:
        return SleepHold()
    return BreakerHold(until) if until == breaker_until else RetryHold(until)


def is_held_for_retry(holds: Mapping[HoldReason, datetime | None], due_at: datetime | None) -> bool:
    """Return whether a session waits for the retry of the run that is due at `due_at`."""
    return due_at is not None and decode_backoff(holds) == RetryHold(due_at)
