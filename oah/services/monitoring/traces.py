"""Export traces of finished runs from the leader.

Building traces from SQL adds no work to submit or settle, and covers attempts whose worker was killed.

Each batch of up to 200 runs costs four queries.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from oah.core.policy.monitoring.tracing import build_spans
from oah.ports.store.monitoring.run_history import HistoryCursor, RunHistoryStore
from oah.ports.tracing import SpanSink

COMMIT_DELAY = timedelta(seconds=5)
"""Minimum age of an exported run. Transactions can commit in a different order than their timestamps."""

LOOKBACK = timedelta(minutes=1)
"""How far back a new leader starts, to cover the time without a leader."""

MAX_BACKLOG = timedelta(minutes=15)
"""Older runs are skipped, so that a batch that the collector always rejects cannot block the export."""


@dataclass(slots=True)
class TraceExporter:
    """Sends the spans of finished runs to a sink, in the order in which the runs ended."""

    store: RunHistoryStore
    sink: SpanSink
    database_time: Callable[[], float]
    sample_ratio: float = 1.0
    batch_size: int = 200
    follow_parent: bool = True
    _cursor: HistoryCursor | None = field(default=None, init=False)

    def begin(self) -> None:
        """Reset the position for a new leadership term."""
        self._cursor = None

    def __call__(self) -> timedelta | None:
        """Export one batch, and return a zero delay if it was full. After `Unavailable`, the next call repeats it."""
        now = datetime.fromtimestamp(self.database_time(), UTC)
        self._cursor = after = max(self._cursor or HistoryCursor(now - LOOKBACK), HistoryCursor(now - MAX_BACKLOG))
        histories, cursor = self.store.list_ended(after, until=now - COMMIT_DELAY, limit=self.batch_size)
        traces = (
            build_spans(each, sample_ratio=self.sample_ratio, follow_parent=self.follow_parent) for each in histories
        )
        self.sink.send([*trace for trace in traces])
        self._cursor = cursor
        return timedelta(0) if len(histories) == self.batch_size else None
