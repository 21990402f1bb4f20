"""Port for unfinished run counts and recent throughput."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Protocol

from oah.core.model.ids import WorkspaceId


@dataclass(frozen=True, slots=True)
class ActivityBucket:
    """The runs that ended in the interval starting `at`."""

    at: datetime
    completed: int = 0
    failed: int = 0
    mean_wait_seconds: float | None = None


@dataclass(frozen=True, slots=True)
class Activity:
    """Unfinished runs by status, and finished runs by interval."""

    queued: int
    running: int
    waiting: int
    buckets: list[ActivityBucket]


class ActivityStore(Protocol):
    """Summarizes recent runs."""

    def get_activity(self, workspace_id: WorkspaceId | None, interval: timedelta, buckets: int) -> Activity:
        """Summarize the latest `buckets` intervals of one workspace or of all."""
        ...
