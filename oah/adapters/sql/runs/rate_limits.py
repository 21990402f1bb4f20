"""Apply workspace rate limits to each run in a submit batch, under row locks."""

from collections.abc import Iterable

from oah.adapters.sql.db.statements import Statements, SubmitSession
from oah.core.model.ids import WorkspaceId
from oah.core.policy.access.rate_limit import Refused, admit
from oah.errors import LimitReached

RATE_LIMITED = "rate_limited"


class BatchRateLimiter:
    """Rate limiter for one batch. It locks and writes nothing if no workspace in the batch has a rate limit."""

    def __init__(self, sql: Statements, sessions: Iterable[SubmitSession]) -> None:
        self._sql = sql
        self._rates = {s.workspace_id: s.rate for s in sessions if s.rate is not None}
        self._full_at, self._now = sql.lock_rates(sorted(self._rates)) if self._rates else ({}, 0)
        self._updated: dict[str, int] = {}

    def try_admit(self, workspace_id: WorkspaceId) -> LimitReached | None:
        """Count one more run and return None, or return the error that rejects it."""
        rate = self._rates.get(workspace_id)
        if rate is None:
            return None
        decision = admit(self._full_at.get(workspace_id, 0), rate, now_us=self._now)
        if isinstance(decision, Refused):
            wait = decision.retry_after
            return LimitReached(
                f"workspace {workspace_id} is limited to {rate.per_minute} runs per minute (burst {rate.burst})",
                code=RATE_LIMITED,
                hint=f"retry in {wait.total_seconds():.1f} s",
                retry_after=wait,
            )
        self._full_at[workspace_id] = self._updated[workspace_id] = decision.full_at
        return None

    def write(self) -> None:
        """Save the state of the rate limits that were used."""
        if self._updated:
            self._sql.save_rates(self._updated)
