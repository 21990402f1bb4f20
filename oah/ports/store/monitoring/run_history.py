"""Interface for reading finished runs in the order in which they ended."""

from datetime import datetime
from typing import NamedTuple, Protocol

from oah.core.model.runs.trace import RunHistory


class HistoryCursor(NamedTuple):
    """A position in the sequence of finished runs."""

    ended_at: datetime
    run_id: str = ""


class RunHistoryStore(Protocol):
    """Reads the history of finished runs in all workspaces."""

    def list_ended(
        self, after: HistoryCursor, *, until: datetime, limit: int
    ) -> tuple[list[RunHistory], HistoryCursor]:
        """Return the next runs and the cursor that follows them. Unreadable rows and system steps are omitted."""
