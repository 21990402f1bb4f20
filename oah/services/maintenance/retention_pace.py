"""Run retention as fast as records expire, and report how far it is behind."""

from collections.abc import Callable
from datetime import timedelta

from oah.core.policy.maintenance.retention import RetentionKind, compute_pause
from oah.ports.clock import Clock
from oah.ports.telemetry import Telemetry
from oah.services.maintenance.retention import RetentionPruner


class PacedRetention:
    """Scans every kind of record once in each `interval`. Between those passes, the unfinished scans take turns."""

    def __init__(self, pruner: RetentionPruner, clock: Clock, telemetry: Telemetry, interval: timedelta) -> None:
        self._pruner = pruner
        self._clock = clock
        self._telemetry = telemetry
        self._interval = interval
        self._full_pass_at = clock.monotonic()

    def __call__(self, should_continue: Callable[[], bool]) -> timedelta | None:
        """Run one pass. If a scan is unfinished, return the delay before the next. Raises `Unavailable`."""
        started_at = self._clock.monotonic()
        only_backlogs = bool(self._pruner.backlogs) and started_at < self._full_pass_at
        counts = self._pruner(should_continue, only_backlogs=only_backlogs)
        if not only_backlogs:
            self._full_pass_at = started_at + self._interval.total_seconds()
        self._export_delays()
        if not self._pruner.backlogs:
            return None
        worked = timedelta(seconds=self._clock.monotonic() - started_at)
        return compute_pause(worked, has_deleted=any(counts.values()), interval=self._interval)

    def clear(self) -> None:
        """Remove the gauge after losing leadership."""
        self._telemetry.remove_gauge("oah_retention_overdue_seconds")

    def _export_delays(self) -> None:
        now = self._clock.now()
        for kind in RetentionKind:
            overdue = now - self._pruner.backlogs.get(kind, now)
            self._telemetry.gauge("oah_retention_overdue_seconds", max(overdue.total_seconds(), 0), what=str(kind))
