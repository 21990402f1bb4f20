"""Measure the time that an attempt spends in each phase."""

from collections import defaultdict

from oah.ports.clock import Clock
from oah.ports.telemetry import Telemetry
from oah.worker.state.assignments import Assignment

_STARTUP_PHASES = ("queue", "access", "files", "checkout", "setup", "agent")


class PhaseTimer:
    """Adds up one attempt's seconds by phase. A phase lasts until the next one is entered."""

    def __init__(self, assignment: Assignment, clock: Clock, telemetry: Telemetry) -> None:
        self._assignment = assignment
        self._clock = clock
        self._telemetry = telemetry
        self._seconds: defaultdict[str, float] = defaultdict(float)
        self._created_at = clock.monotonic()
        self._start_seconds: float | None = None
        self._entered_at = 0.0

    def enter(self, phase: str) -> str:
        """Begin a phase, and return the one that ends. An empty name stops the timer."""
        now = self._clock.monotonic()
        ended = self._assignment.phase
        if ended:
            self._seconds[ended] += now - self._entered_at
        self._assignment.phase = phase
        self._entered_at = now
        return ended

    def end_startup(self) -> float:
        """Return the seconds from the attempt's start to its first turn. Call this before each turn."""
        if self._start_seconds is None:
            self._start_seconds = self._clock.monotonic() - self._created_at
            self._export_startup(self._start_seconds)
        return self._start_seconds

    def _export_startup(self, start_seconds: float) -> None:
        """Record the run's wait for its first turn, with its phases. Later attempts are not recorded."""
        run, session = self._assignment.started.run, self._assignment.started.session
        if run.attempt > 1 or run.started_at is None:
            return
        due_at = max(run.queued_at, run.due_at or run.queued_at)
        queued = max((run.started_at - due_at).total_seconds(), 0.0)
        total = queued + start_seconds
        kind = "new" if session.home is None else "continued"
        self._telemetry.observe("oah_run_startup_seconds", total, kind=kind)
        for phase in _STARTUP_PHASES:
            seconds = queued if phase == "queue" else self._seconds.get(phase, 0.0)
            self._telemetry.count("oah_run_startup_phase_seconds_total", seconds, kind=kind, phase=phase)

    def export(self) -> None:
        """End the last phase, and record one observation for each."""
        self.enter("")
        for phase, seconds in self._seconds.items():
            self._telemetry.observe("oah_attempt_phase_seconds", seconds, phase=phase)
