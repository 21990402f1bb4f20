"""Limits on the tokens and cost that a workspace, or each person in it, may use per calendar period."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import StrEnum

from oah.core.model.providers.usage import Usage


class BudgetPeriod(StrEnum):
    """A calendar period in UTC. Weeks start on Monday."""

    DAY = "day"
    WEEK = "week"
    MONTH = "month"

    def bounds(self, at: datetime) -> tuple[datetime, datetime]:
        """Return the start and the exclusive end of the period that contains `at`."""
        day = at.astimezone(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
        if self is BudgetPeriod.DAY:
            return day, day + timedelta(days=1)
        if self is BudgetPeriod.WEEK:
            monday = day - timedelta(days=day.weekday())
            return monday, monday + timedelta(weeks=1)
        first = day.replace(day=1)
        return first, (first + timedelta(days=31)).replace(day=1)


@dataclass(frozen=True, slots=True)
class Budget:
    """A workspace's limits per period. `max_tokens` applies to the sum of input and output tokens."""

    period: BudgetPeriod
    max_tokens: int | None = None
    max_cost_usd: float | None = None
    stop_active_runs: bool = False

    def is_exhausted_by(self, used: Usage) -> bool:
        """Return whether either limit has been reached. Unknown usage does not count."""
        return self.measure_share(used) >= 1

    def measure_share(self, used: Usage) -> float:
        """Return the used share of the limit that is nearer."""
        pairs = ((used.total_tokens, self.max_tokens), (used.cost_usd, self.max_cost_usd))
        return max(((value or 0) / limit for value, limit in pairs if limit), default=0)


@dataclass(frozen=True, slots=True)
class BudgetStatus:
    """A budget and the usage in its current period."""

    budget: Budget
    used: Usage
    resets_at: datetime

    @property
    def exhausted(self) -> bool:
        """Whether the budget is used up, so that new runs wait until `resets_at`."""
        return self.budget.is_exhausted_by(self.used)


def build_budget(period: str | None, max_tokens: int | None, max_cost_usd: float | None) -> Budget | None:
    """Return the budget in stored values, or None if there is no period."""
    return None if period is None else Budget(BudgetPeriod(period), max_tokens, max_cost_usd)
