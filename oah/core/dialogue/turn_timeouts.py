"""Check a turn's elapsed time against its run timeout, deadline and idle timeout."""

from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.runs.timeout import TimeoutReason


@dataclass(frozen=True, slots=True, kw_only=True)
class TurnTimeouts:
    """Time limits for one turn. None disables a limit.

    `deadline` is the time left until the run's deadline when the turn starts.
    """

    run: timedelta | None = None
    deadline: timedelta | None = None
    idle: timedelta | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Elapsed:
    """Time since the turn started (`turn`) and since it last made progress (`idle`)."""

    turn: timedelta
    idle: timedelta


def find_expired_timeout(limits: TurnTimeouts, elapsed: Elapsed) -> TimeoutReason | None:
    """Return the timeout that expired first, or None if none has expired."""
    overdue = [
        (overrun, reason)
        for limit, spent, reason in (
            (limits.deadline, elapsed.turn, TimeoutReason.DEADLINE),
            (limits.run, elapsed.turn, TimeoutReason.RUN),
            (limits.idle, elapsed.idle, TimeoutReason.IDLE),
        )
        if limit is not None and (overrun := spent - limit) >= timedelta(0)
    ]
    return max(overdue, key=lambda each: each[0])[1] if overdue else None
