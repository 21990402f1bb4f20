"""Storage for erasures."""

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Protocol

from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.sessions.erasure import Erasure, ErasurePlan


class ErasureStore(Protocol):
    """Plans and records erasures, and deletes their rows. Every deletion can be repeated."""

    def list_labelled(self, workspace_id: WorkspaceId, labels: Mapping[str, str]) -> list[SessionId]:
        """Return the sessions that have all the labels, and the other sessions of their keys."""
        ...

    def plan_erasure(
        self,
        workspace_id: WorkspaceId,
        session_ids: Collection[SessionId],
        *,
        key: str | None = None,
        labels: Mapping[str, str] | None = None,
        only_schedules: Collection[str] | None = None,
    ) -> ErasurePlan:
        """Return what an erasure of these sessions covers.

        `key` or `labels` is the selection that has found them. It also finds the keyed schedules that have no session.
        `only_schedules` limits the keyed schedules to those that a dry run has listed.
        """
        ...

    def begin_erasure(self, erasure_id: str, plan: ErasurePlan, *, by: str) -> None:
        """Record and audit an erasure. Its sessions can no longer be reopened."""
        ...

    def get_erasure(self, erasure_id: str, workspace_id: WorkspaceId | None) -> Erasure:
        """Return an erasure. Raises NotFound."""
        ...

    def list_unfinished_erasures(self) -> list[str]:
        """Return the IDs of the erasures that have data left, oldest first."""
        ...

    def claim_erasure(self, erasure_id: str, duration: timedelta) -> bool:
        """Reserve an unfinished erasure for the caller. Return False if it has finished, or another process has it."""
        ...

    def release_erasure(self, erasure_id: str) -> None:
        """End the caller's claim."""
        ...

    def list_remaining_sessions(self, erasure_id: str) -> list[SessionId]:
        """Return those of an erasure's sessions that still have a row."""
        ...

    def take_runs(self, erasure_id: str, session_id: SessionId, *, limit: int) -> list[RunId] | None:
        """Return some of a closed session's runs, or None while it is open or a worker owns it.

        The sessions that those runs have created join the erasure.
        """
        ...

    def delete_runs(self, session_id: SessionId, run_ids: Sequence[RunId]) -> None:
        """Delete runs from `take_runs`, and every row that belongs to them."""
        ...

    def delete_session(self, session_id: SessionId) -> None:
        """Delete a session that has no runs left, and every row that belongs to it."""
        ...

    def purge_deleted_rows(self, timeout: timedelta) -> str | None:
        """Remove the copies of deleted rows that the database keeps by itself.

        Returns a warning if only the operator can remove some. Raises Unavailable, at the latest after `timeout`.
        """
        ...

    def finish_erasure(self, erasure_id: str, warning: str | None) -> None:
        """Record that an erasure has no data left."""
        ...

    def read_last_finish(self) -> datetime | None:
        """Return when an erasure last finished."""
        ...

    def find_erased(self, session_ids: Sequence[SessionId]) -> list[SessionId]:
        """Return those of the sessions whose rows an erasure has deleted."""
        ...
