"""Decide when a worker counts as frozen. This module does no I/O and reads no clock.

A frozen worker computes without letting its other threads run, as in a runaway regular expression. The host probes a
worker that has used some CPU. It is frozen if it then uses a whole lease of CPU time without an answer. A worker that
is stopped or suspended uses none.
"""

PROBE, DUMP, KILL = "probe", "dump", "kill"
DUMP_SIGNAL = 40
"""The real-time signal on which a worker writes the stacks of its threads."""
DUMP_SECONDS = 1.0
"""The time that a worker has for that before it is killed."""
_MARGINS_PER_LEASE = 6


class Watchdog:
    """Track a worker's CPU time since its last answer. Without `kills`, a frozen worker only writes its stacks."""

    def __init__(self, *, margin: float, used: float, kills: bool) -> None:
        self._margin = margin
        self.lease = _MARGINS_PER_LEASE * margin
        self._kills = kills
        self._done: str | None = None
        """The last action since the worker has answered. `_at` and `_used` are the clocks at that action."""
        self._at = 0.0
        self._used = used

    def record_answer(self, used: float) -> None:
        """Start again, because the worker's threads run."""
        self._done = None
        self._used = used

    def decide(self, now: float, used: float) -> str | None:
        """Return the action that is due, given the worker's total CPU time."""
        if self._done is None and used - self._used >= self._margin:
            self._done = PROBE
        elif self._done == PROBE and min(used - self._used, now - self._at) >= self.lease:
            self._done = DUMP
        elif self._done == DUMP and self._kills and now - self._at >= DUMP_SECONDS:
            self._done = KILL
        else:
            return None
        self._at = now
        self._used = used
        return self._done
