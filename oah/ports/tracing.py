"""Interface for exporting trace spans."""

from collections.abc import Sequence
from typing import Protocol

from oah.core.model.runs.trace import Span


class SpanSink(Protocol):
    """A destination for finished spans."""

    def send(self, spans: Sequence[Span]) -> None:
        """Deliver the spans. Raises `Unavailable`, possibly after delivering some of them."""
