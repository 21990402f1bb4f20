"""Record the tool and model calls of active attempts from the settler's thread."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Sequence

from oah.core.model.ids import SessionId
from oah.errors import RequestError, Unavailable
from oah.ports.store.runs.results import AgentStep, AgentStepStore
from oah.ports.telemetry import Telemetry

log = logging.getLogger(__name__)
BATCH_SIZE = 256
"""Most steps in one transaction. They belong to few sessions, because each has at least one slot."""


class StepRecorder:
    """A queue of steps that any thread fills and one thread flushes."""

    def __init__(self, store: AgentStepStore, telemetry: Telemetry) -> None:
        self._store = store
        self._telemetry = telemetry
        self._queue: deque[AgentStep] = deque()

    @property
    def pending(self) -> bool:
        """Whether any steps have yet to be recorded."""
        return bool(self._queue)

    def queue(self, step: AgentStep) -> None:
        """Queue the start or end of a step."""
        self._queue.append(step)
        if step.report.outcome is not None:
            self._telemetry.count(
                "oah_agent_steps_total", kind=step.report.kind.value, outcome=step.report.outcome.value
            )

    def flush(self, on_events: Callable[[Sequence[tuple[SessionId, int]]], None]) -> None:
        """Write all steps that were queued before the call. After `Unavailable`, unwritten steps stay queued."""
        for left in range(len(self._queue), 0, -BATCH_SIZE):
            batch = [self._queue.popleft() for _ in range(min(left, BATCH_SIZE))]
            try:
                on_events(list(self._store.record(batch).items()))
            except Unavailable:
                self._queue.extendleft(reversed(batch))
                raise
            except RequestError as error:  # Outcomes must still be settled.
                log.error("the database rejected %d agent steps: %s", len(batch), error)
