"""Result types for cancelling a run."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from oah.core.model.ids import WorkerId
from oah.core.model.lane import Lane
from oah.core.model.run import Run
from oah.ports.rows import RunTransitionResult


class CancelResult(StrEnum):
    """The effect of a cancel request."""

    REMOVED = "removed"
    """The run was queued and is now cancelled."""
    SIGNALLED = "signalled"
    """The run is active, and its worker will stop it."""
    TOO_LATE = "too_late"
    """The run had already ended."""


@dataclass(frozen=True, slots=True)
class CancelReply:
    """Result of a cancel. `owner` is the worker to notify, and `after` is set if the run left the queue."""

    run: Run
    result: CancelResult
    owner: WorkerId | None = None
    lane: Lane | None = None
    after: RunTransitionResult | None = None
    unheld: bool = False
    """The run was waiting for a retry, so cancelling it lifted the session's hold."""
