"""What the base's maintenance asks of a feature, outside the base's own transactions."""

from collections.abc import Collection, Iterable
from datetime import datetime, timedelta

from oah.core.model.fleet.problem import DetectedProblem
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.policy.maintenance.retention import RetentionKind


class FeatureMaintenance:
    """A feature overrides the methods that concern it. Each call uses its own transactions, and may be repeated."""

    def find_problems(self, workspace_id: WorkspaceId | None, now: datetime) -> Iterable[DetectedProblem]:
        """Return the feature's problems in one workspace or in all, at the database time `now`."""
        return ()

    def erase_sessions(self, session_ids: Collection[SessionId], *, before: datetime) -> None:
        """Erase what was sent to these sessions by a time. An erasure calls this before it closes them."""

    def erase_runs(self, run_ids: Collection[RunId]) -> None:
        """Erase the feature's copies of these runs' content. An erasure calls this before it deletes them."""

    def follow_restart(self, run_id: RunId, repeated: RunId) -> None:
        """Make whatever waits for a run wait for the run that repeats it in a fork."""

    def prune(self, kind: RetentionKind, age: timedelta, *, limit: int, dry_run: bool) -> int:
        """Delete a batch of rows that are older than `age`, if they are the feature's. Return their number."""
        return 0
