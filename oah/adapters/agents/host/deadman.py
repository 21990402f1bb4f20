"""Decide when process trees must be frozen or killed. This module does no I/O and reads no clock.

Timestamps are CLOCK_BOOTTIME seconds. There are two rules:

- A tree is killed at its deadline unless the deadline was extended.
- If a clock reading is more than half a margin late, after subtracting planned sleep and the host's own CPU time, the
  host was suspended. All trees are then frozen. They are killed unless a SQL mark that began after the freeze arrives
  within three margins. An older mark that was buffered in the socket does not prove ownership. A frozen tree
  can do no harm, so its deadline waits for that mark, which extends it if no other worker has taken the session.
"""

TICK = 0.25
"""Maximum sleep between checks, in seconds."""
FROZEN_MARGINS = 3
"""How many margins frozen trees wait for a mark. The overload that stalled the host often fails the first marks too."""


class Deadman:
    """Track agent deadlines and host stalls.

    `enabled=False` disables all enforcement. It exists only for tests that must observe the resulting violation.
    """

    def __init__(self, *, margin: float, now: float, used: float, enabled: bool = True) -> None:
        self.margin = margin
        self._frozen_limit = FROZEN_MARGINS * margin
        self.enabled = enabled
        self.deadlines: dict[str, float] = {}
        self.frozen_since: float | None = None
        self._thaw_after = 0.0
        self._last, self._cpu_time, self._sleep = now, used, 0.0

    def add(self, agent_id: str, deadline: float) -> None:
        """Start tracking an agent's deadline."""
        self.deadlines[agent_id] = deadline

    def remove(self, agent_id: str) -> None:
        """Stop tracking an agent that has exited or is being killed."""
        self.deadlines.pop(agent_id, None)

    def extend(self, agent_id: str, deadline: float) -> None:
        """Move a deadline forward, never back. Unknown agents are ignored."""
        if agent_id in self.deadlines:
            self.deadlines[agent_id] = max(self.deadlines[agent_id], deadline)

    def plan_sleep(self, now: float) -> float:
        """Record and return the seconds to sleep until the next deadline, at most `TICK`."""
        due = [self.frozen_since + self._frozen_limit] if self.frozen_since is not None else []
        if self.enabled and not due:
            due.extend(self.deadlines.values())
        self._sleep = max(0.0, min([TICK, *(timestamp - now for timestamp in due)]))
        return self._sleep

    def measure_stall(self, now: float, used: float) -> float:
        """Return how many seconds late this clock reading is, or 0 if it is within tolerance.

        Call this before each decision. `used` is the host's total CPU time.
        """
        gap = now - self._last - self._sleep - (used - self._cpu_time)
        self._last, self._cpu_time, self._sleep = now, used, 0.0
        if self.frozen_since is not None and gap > self.margin:
            self.frozen_since += gap  # The machine slept again before a mark could arrive.
        return gap if self.enabled and gap > self.margin / 2 else 0.0

    def freeze(self, now: float) -> None:
        """Record a freeze. Freezing again does not extend the wait, but requires a newer mark."""
        self._thaw_after = now
        if self.frozen_since is None:
            self.frozen_since = now

    def try_thaw(self, begun: float, now: float) -> bool:
        """End the freeze if a SQL mark that started at `begun` permits it. Return whether the trees may resume."""
        if self.frozen_since is None or begun <= self._thaw_after or now > self.frozen_since + self._frozen_limit:
            return False
        self.frozen_since = None
        return True

    def overdue(self, now: float) -> list[tuple[str, str]]:
        """Return (agent ID, cause) for each tree that must be killed now."""
        if not self.enabled:
            return []
        if self.frozen_since is not None:
            if now < self.frozen_since + self._frozen_limit:
                return []
            self.frozen_since = None
            return [(agent_id, "late") for agent_id in self.deadlines]
        return [(agent_id, "deadline") for agent_id, deadline in self.deadlines.items() if now >= deadline]
