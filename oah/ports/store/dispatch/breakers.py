"""Store interface for circuit breakers. `AttemptStore.start` applies the open ones."""

from collections.abc import Sequence
from datetime import datetime
from typing import Protocol

from oah.core.model.dispatch.breaker import Breaker, Circuit, Failure
from oah.core.model.ids import SessionId, WorkerId, WorkspaceId
from oah.core.policy.dispatch.worker_breaker import Comparison


class BreakerStore(Protocol):
    """Applies the decisions of `oah.core.policy.dispatch.breaker` under each breaker's lock."""

    def record_failure(self, failure: Failure) -> bool:
        """Count an active attempt's failure, and return whether its run should go back to the queue.

        For a worker's circuit, that worker decides, and the result is False.
        """
        ...

    def record_success(self, circuits: Sequence[Circuit], started_at: datetime) -> None:
        """Close the breakers of the circuits that an attempt has used successfully, and inform those of its peers.

        `started_at` is the attempt's start. If no breaker is affected, this writes nothing.
        """
        ...

    def read_worker_breakers(self, worker_id: WorkerId) -> list[tuple[Breaker, Comparison]]:
        """Return the open breakers whose host is this worker, each with the state of the work that it covers."""
        ...

    def close_breaker(self, breaker_id: str, workspace_id: WorkspaceId | None, *, by: str) -> None:
        """End a breaker for an operator. Raises `NotFound`."""
        ...

    def is_in_use(self) -> bool:
        """Return whether any breaker, or any record of a hold, exists."""
        ...

    def advance_breakers(self, *, is_enabled: bool) -> None:
        """Close the breakers whose fault has ended, and choose the due trials.

        If `is_enabled` is false, all breakers are closed.
        """
        ...

    def lift_holds(self, *, limit: int) -> list[SessionId]:
        """Release up to `limit` sessions whose breaker hold is outdated, in the order of their runs' arrival.

        A hold is outdated if the breaker has closed or has chosen the session for its trial. It is also outdated if the
        session is paused or its queue has changed.
        """
        ...

    def hold_sessions(self, *, after: SessionId | None, limit: int) -> tuple[list[SessionId], SessionId | None]:
        """Apply the open breakers to a page of queued sessions. Return the held ones and the next page's `after`."""
        ...
