"""Store interface for cancelling many runs at once."""

from collections.abc import Sequence
from typing import Protocol

from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.ports.store.types import CancelReply, RunSelection


class CancellationStore(Protocol):
    """Cancel runs and all their descendants in one transaction, so that no selected run can start in between.

    Each method returns one reply for every run that it reached, descendants included.
    """

    def cancel_runs(
        self,
        run_ids: Sequence[RunId],
        workspace_id: WorkspaceId | None,
        *,
        by: str,
        only_if: RunSelection | None = None,
    ) -> list[CancelReply]:
        """Cancel runs by ID. A run that is missing or in another workspace gets no reply.

        `only_if` is checked under the sessions' locks. A run that does not match it is left alone.
        """
        ...

    def preview_cancel(
        self, run_ids: Sequence[RunId], workspace_id: WorkspaceId | None, *, only_if: RunSelection | None = None
    ) -> list[CancelReply]:
        """Return the unchanged runs with the results that `cancel_runs` would give each of them alone."""
        ...

    def cancel_session(self, session_id: SessionId, *, by: str, children_of: RunId | None = None) -> list[CancelReply]:
        """Close a session and cancel its runs, or only those whose parent is `children_of`."""
        ...

    def cancel_descendants(self, parents: Sequence[RunId]) -> list[CancelReply]:
        """Cancel the descendants of those parents that are cancelled or being cancelled.

        A finished parent stands for its nearest unfinished or cancelled ancestor too. Skips runs that already have a
        stop request, were submitted after the cancelled run ended, or were manually requeued since the cancel.
        """
        ...
