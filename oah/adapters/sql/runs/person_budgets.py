"""Check each person's budget during a submit. It binds new runs only, so it needs no lock and no stored state."""

from __future__ import annotations

from datetime import datetime
from functools import cached_property

from sqlalchemy import bindparam, cast, func, select

from oah.adapters.sql.columns import now
from oah.adapters.sql.db.constant import Statement
from oah.adapters.sql.db.rows import to_datetime
from oah.adapters.sql.db.statements import Statements
from oah.adapters.sql.schema.results import actor_usage
from oah.core.model.providers.budget import Budget, BudgetStatus
from oah.core.model.runs.report import usage_from_dict
from oah.core.policy.providers import person_budget
from oah.errors import LimitReached
from oah.ports.store.types import NewRun

_c = actor_usage.c
_READ_CLOCK = Statement(select(now().label("now")))
_SUM_USAGE = Statement(
    select(
        *(cast(func.sum(each), each.type).label(each.name) for each in (_c.input_tokens, _c.output_tokens, _c.cost_usd))
    ).where(_c.workspace_id == bindparam("workspace"), _c.day >= bindparam("since"), _c.actor == bindparam("person"))
)


class PersonBudgets:
    """The budgets of the people in one batch of submits. Each person's usage is read once."""

    def __init__(self, sql: Statements) -> None:
        self._sql = sql
        self._statuses: dict[tuple[str, str], BudgetStatus] = {}

    def find_refusal(self, new: NewRun, budget: Budget | None) -> LimitReached | None:
        """Return the error if the submitter has used up the workspace's `budget` for each person."""
        status = self._read_status(new, budget)
        return None if status is None else person_budget.find_refusal(status, now=self._now)

    def find_warning(self, new: NewRun, budget: Budget | None) -> str | None:
        """Return the warning if the submitter has nearly done so."""
        status = self._read_status(new, budget)
        return None if status is None else person_budget.find_warning(status)

    def _read_status(self, new: NewRun, budget: Budget | None) -> BudgetStatus | None:
        if budget is None or not person_budget.is_budgeted(new.by, new.options):
            return None
        key = (new.workspace_id, new.by)
        if key not in self._statuses:
            start, end = budget.period.bounds(self._now)
            [row] = self._sql.execute(_SUM_USAGE, workspace=new.workspace_id, since=start.date(), person=new.by)()
            self._statuses[key] = BudgetStatus(budget, usage_from_dict(row._asdict()), end)
        return self._statuses[key]

    @cached_property
    def _now(self) -> datetime:
        [row] = self._sql.execute(_READ_CLOCK)()
        return to_datetime(row.now)
