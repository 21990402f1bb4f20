"""The fields of a workspace and of its budgets."""

from typing import Any

from pydantic import Field

from oah.core.model.providers.budget import Budget, BudgetPeriod
from oah.core.model.runs.run import RecoveryStrategy
from oah.core.specs.base import Body
from oah.core.specs.hosts import HostList
from oah.core.specs.session import SessionDefaults, WorktreeBody
from oah.errors import InvalidRequest


class WorkspaceChanges(Body):
    """Changes to a workspace.

    Omitted fields are unchanged. Null removes a limit or restores the deployment's recovery setting.
    """

    weight: int = Field(default=1, description="Relative share of capacity under load.")
    max_active_runs: int | None = Field(default=None, description="Limit on concurrent runs.")
    max_queued_runs: int | None = Field(default=None, description="Limit on queued runs.")
    runs_per_minute: int | None = Field(default=None, description="Rate limit for submits.")
    runs_burst: int | None = Field(default=None, description="Number of submits allowed at once.")
    recovery_strategy: RecoveryStrategy | None = Field(
        default=None, description="Action for runs that lose their worker."
    )
    recovery_max_attempts: int | None = Field(default=None, description="Limit on recoveries per run.")
    answers: list[dict[str, Any]] | None = Field(
        default=None, description="Rules that answer agents' questions automatically."
    )
    worktree: WorktreeBody | None = Field(default=None, description="Git worktree to work in.")
    defaults: SessionDefaults | None = Field(default=None, description="Replaces the default fields of new sessions.")
    allowed_hosts: HostList | None = Field(default=None, description="The most that any of its sessions may reach.")
    idle_session_days: int | None = Field(
        default=None, description="Days without a run after which a session closes, even if it has files."
    )


class PersonBudgetBody(Body):
    """A budget for each person, with at least one limit."""

    period: BudgetPeriod = Field(
        default=BudgetPeriod.MONTH, description="Calendar period in UTC. Weeks start on Monday."
    )
    max_tokens: int | None = Field(default=None, ge=1, le=10**15, description="Limit on input plus output tokens.")
    max_cost_usd: float | None = Field(
        default=None, gt=0, le=10**9, description="Limit on the estimated cost, in US dollars."
    )

    def to_budget(self) -> Budget:
        """Return the period and the limits. Raises InvalidRequest."""
        if self.max_tokens is None and self.max_cost_usd is None:
            raise InvalidRequest("a budget needs max_tokens, max_cost_usd or both")
        return Budget(self.period, self.max_tokens, self.max_cost_usd)


class BudgetBody(PersonBudgetBody):
    """A budget with at least one limit."""

    stop_active_runs: bool | None = Field(
        default=None,
        description="Also stop active runs. If omitted, a budget keeps its value, and a new one has false.",
    )
