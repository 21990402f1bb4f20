"""Store interface for child sessions and for propagating cancellation to child runs."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from oah.core.model.ids import ClaimToken, RunId, SessionId
from oah.core.model.sessions.session import Session
from oah.core.policy.runs.children import ChildBounds


@dataclass(frozen=True, slots=True)
class ParentAttempt:
    """The attempt that creates a child run or session. It must be active, and its run tree within `bounds`."""

    session_id: SessionId
    """The parent's session. It is locked while children are counted, and also when the attempt ends."""
    run_id: RunId
    attempt: int
    token: ClaimToken
    bounds: ChildBounds


class ChildRunStore(Protocol):
    """Operations on child runs and sessions."""

    def open_child_session(self, session: Session, parent: ParentAttempt) -> tuple[Session, bool]:
        """Create a child session, or return the one that the same run already created with this ID.

        Returns the session and whether it already existed.

        Raises:
            Conflict: `attempt_over`, `run_stopping` or `too_many_children`.
            Conflict: `idempotency_conflict` if the existing session has a different lane or parent.
            NotFound: If the workspace does not exist.
        """
        ...

    def list_parents_with_live_children(self, *, after: RunId | None, limit: int) -> list[RunId]:
        """List runs with unfinished children that have no stop request, in ID order after `after`."""
        ...

    def filter_runs_with_live_children(self, runs: Sequence[RunId]) -> set[RunId]:
        """Return the given runs that have a queued or active child in another session, using an index.

        A child in its parent's session starts only after the parent ends, so the parent cannot wait for it.
        """
        ...
