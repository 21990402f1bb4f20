"""State kept while a pool scales down."""

from dataclasses import dataclass
from datetime import datetime

from oah.core.model.ids import WorkerId


@dataclass(frozen=True, slots=True)
class PendingRemoval:
    """Marks a worker for removal from its pool once it has no work left."""

    since: datetime
    """When the worker was selected, by the database clock."""
    worker_id: WorkerId | None = None
    """The worker's incarnation when it was selected, or None if it was not reporting."""
    ours: bool = True
    """Whether the autoscaler set the cordon. It never removes other cordons."""
    removing: bool = False
    """Whether the worker was found empty and its removal has started. This cannot be undone."""
