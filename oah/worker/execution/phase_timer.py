"""Measure the time that an attempt spends in each phase."""

from __future__ import annotations

from collections import defaultdict

from oah.ports.clock import Clock
from oah.ports.telemetry import Telemetry


class PhaseTimer:
    """Adds up one attempt's seconds by phase. A phase lasts until the next one is entered."""

    def __init__(self, clock: Clock, telemetry: Telemetry) -> None:
        self._clock = clock
        self._telemetry = telemetry
        self._seconds: defaultdict[str, float] = defaultdict(float)
        self._phase = ""
        self._entered_at = 0.0

    def enter(self, phase: str) -> str:
        """Begin a phase, and return the one that ends. An empty name stops the timer."""
        now = self._clock.monotonic()
        ended = self._phase
        if ended:
            self._seconds[ended] += now - self._entered_at
        self._phase = phase
        self._entered_at = now
        return ended

    def export(self) -> None:
        """End the last phase, and record one observation for each."""
        self.enter("")
        for phase, seconds in self._seconds.items():
            self._telemetry.observe("oah_attempt_phase_seconds", seconds, phase=phase)
