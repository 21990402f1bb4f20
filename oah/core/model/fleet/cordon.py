"""Operator cordons that persist across worker restarts."""

from dataclasses import dataclass
from datetime import datetime, timedelta

from oah.core.model.ids import WorkerId


@dataclass(frozen=True, slots=True, kw_only=True)
class Cordon:
    """Stops any worker with this name and host from accepting new runs.

    `worker_id` is the incarnation that was running when the cordon was set. If `until` is None, the cordon lasts until
    it is removed.
    """

    host: str
    name: str
    pool: str
    worker_id: WorkerId
    by: str
    at: datetime
    until: datetime | None = None
    left: timedelta | None = None
    """Time remaining when the row was read, by the database clock."""
