"""Track the progress of the demo."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from oah.core import documents


TERMINAL_STATUSES = frozenset({"completed", "failed", "cancelled", "timed_out"})


@dataclass(slots=True)
class DemoState:
    """Demo progress, used for the display and the final checks."""

    data_dir: Path
    sessions: dict[str, str] = field(default_factory=dict)
    """Agent profile by session ID."""
    runs: list[str] = field(default_factory=list)
    victim: str = ""
    working_since: float | None = None
    """Monotonic time at which the target run was first seen running."""
    killed_worker: str | None = None
    """Name of the worker that was killed."""
    killed_id: str | None = None
    """Registry ID of the killed worker process."""
    killed_at: float = 0.0
    recovered_after: float | None = None
    """Seconds from the kill to the start of the next attempt."""
    restarted: bool = False
    seen: dict[str, documents.Run] = field(default_factory=dict)
    """Latest run document by run ID."""

    def counts(self) -> dict[str, int]:
        """Count the runs by status."""
        counts: dict[str, int] = {}
        for run in self.seen.values():
            counts[run["status"]] = counts.get(run["status"], 0) + 1
        return counts

    @property
    def is_complete(self) -> bool:
        """Whether all runs have finished and any killed worker has been restarted."""
        return self.finished and (self.restarted or self.killed_worker is None)

    @property
    def finished(self) -> bool:
        """Whether every run has ended."""
        return len(self.seen) == len(self.runs) and all(
            run["status"] in TERMINAL_STATUSES for run in self.seen.values()
        )
