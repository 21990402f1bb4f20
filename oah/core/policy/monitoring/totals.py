"""Decide which of a pool's totals a finished run adds to."""

from dataclasses import dataclass
from enum import StrEnum

from oah.core.model.runs.error_owners import get_fault
from oah.core.model.runs.run import RunStatus

WAIT_BOUNDS = (0.1, 0.5, 1.0, 5.0, 15.0, 30.0, 60.0, 300.0, 1800.0, 7200.0)
"""The upper bounds of the wait histogram, in seconds. Stored totals are named after them, so never change one."""
QUARANTINED = "quarantined"
LOST_FILES = "lost_files"
STARTED = "started"
WAIT_SECONDS = "wait_seconds"


class RunOutcome(StrEnum):
    """How a run ended. A timeout counts as a failure."""

    COMPLETED = "completed"
    CANCELLED = "cancelled"
    TASK_FAILED = "task_failed"
    PLATFORM_FAILED = "platform_failed"


@dataclass(frozen=True, slots=True, kw_only=True)
class Endings:
    """Runs of one pool that ended in the same way.

    Attributes:
        wait_bucket: The number of `WAIT_BOUNDS` that each run's wait exceeded, or None if the runs never started.
        wait_seconds: The sum of their waits.
    """

    pool: str
    status: str
    error_code: str | None
    is_quarantined: bool
    has_lost_files: bool
    wait_bucket: int | None
    wait_seconds: float
    runs: int

    @property
    def outcome(self) -> RunOutcome:
        """The outcome under which the runs are counted."""
        if self.status in (RunStatus.COMPLETED, RunStatus.CANCELLED):
            return RunOutcome(self.status)
        return RunOutcome.PLATFORM_FAILED if get_fault(self.error_code).is_platform else RunOutcome.TASK_FAILED

    def list_additions(self) -> dict[str, float]:
        """Return the amount to add to each of the pool's totals."""
        additions: dict[str, float] = {self.outcome.value: self.runs}
        if self.is_quarantined:
            additions[QUARANTINED] = self.runs
        if self.has_lost_files:
            additions[LOST_FILES] = self.runs
        if self.wait_bucket is not None:
            additions |= {STARTED: self.runs, WAIT_SECONDS: self.wait_seconds}
            additions |= {name_wait_total(bound): self.runs for bound in WAIT_BOUNDS[self.wait_bucket :]}
        return additions


def name_wait_total(bound: float) -> str:
    """Return the name of the total of the runs that started within `bound` seconds."""
    return f"started_within_{bound:g}"
