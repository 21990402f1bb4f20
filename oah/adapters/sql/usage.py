"""Store run reports, usage totals and workspace budgets.

Locks are taken in this order: sessions, usage rows by key, budgets by workspace.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from datetime import UTC, date
from typing import Any

from sqlalchemy import Connection, cast, delete, func, select, update

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.columns import now
from oah.adapters.sql.db.rows import session_from_row
from oah.adapters.sql.db.text import sanitize_json
from oah.adapters.sql.db.transaction import Repository, Transaction
from oah.adapters.sql.schema.results import budgets, workspace_usage
from oah.adapters.sql.schema.runs import runs, sessions
from oah.core.model.budget import Budget, BudgetPeriod, BudgetStatus
from oah.core.model.ids import WorkspaceId
from oah.core.model.report import report_from_dict, usage_from_dict
from oah.core.model.usage import UNKNOWN_USAGE, Usage
from oah.ports.store.types import Settlement


class UsageRepository(Repository):
    """Implements `UsageStore`."""

    def usage_by_agent(
        self, workspace_id: WorkspaceId, *, since: date | None = None, until: date | None = None
    ) -> Mapping[str, Usage]:
        """Return the totals per agent profile between two UTC days, both included."""
        with self._database.read() as connection:
            return _sum_by_agent(connection, workspace_id, since or date.min, until or date.max)

    def get_budget(self, workspace_id: WorkspaceId) -> BudgetStatus | None:
        """Return the workspace's budget, or None if it has none."""
        with self._database.read() as connection:
            row = connection.execute(_select_budget(workspace_id)).first()
            return None if row is None else _read_status(connection, row)

    def set_budget(self, workspace_id: WorkspaceId, budget: Budget | None, *, by: str) -> BudgetStatus | None:
        """Replace or remove the budget, and write an audit entry."""
        values = {} if budget is None else {**asdict(budget), "period": budget.period.value}
        with self._transaction() as transaction:
            connection = transaction.connection
            if budget is not None:
                row = transaction.upsert(budgets).values(workspace_id=workspace_id, **values)
                connection.execute(row.on_conflict_do_update(index_elements=["workspace_id"], set_=values))
            elif not connection.execute(delete(budgets).where(budgets.c.workspace_id == workspace_id)).rowcount:
                return None
            action = "workspace.budget_removed" if budget is None else "workspace.budget_set"
            entry = build_audit_entry(by, action, workspace_id, {**values, "workspace_id": workspace_id})
            write_audit_entries(connection, [entry])
            return _enforce_budget(connection, workspace_id)


def record_reports(transaction: Transaction, settled: Sequence[Settlement]) -> None:
    """Add the reports of attempts that this transaction settled. The settle's fence ensures that each counts once."""
    connection = transaction.connection
    totals: dict[tuple[WorkspaceId, str], Usage] = defaultdict(Usage)
    for settlement in settled:
        report, is_run = settlement.outcome.report, runs.c.id == settlement.fence.run_id
        if not report:
            continue
        earlier = report_from_dict(connection.execute(select(runs.c.report).where(is_run)).scalar())
        merged = sanitize_json(earlier.followed_by(report).to_dict())
        connection.execute(update(runs).where(is_run).values(report=merged))
        if report.usage:
            session = session_from_row(transaction.sessions[settlement.fence.session_id])
            total = asdict(session.usage + report.usage)
            connection.execute(update(sessions).where(sessions.c.id == session.id).values(usage=total))
            totals[session.workspace_id, session.lane.profile] += report.usage
    for workspace_id, agent in sorted(totals):
        _add_to_today(transaction, workspace_id, agent, totals[workspace_id, agent])
    for workspace_id in sorted({workspace_id for workspace_id, _ in totals}):
        _enforce_budget(connection, workspace_id)


def _add_to_today(transaction: Transaction, workspace_id: WorkspaceId, agent: str, usage: Usage) -> None:
    today = transaction.connection.execute(select(now())).scalar_one().astimezone(UTC).date()
    key = {"workspace_id": workspace_id, "day": today, "agent": agent}
    known = {name: value for name, value in asdict(usage).items() if value is not None}
    row = transaction.upsert(workspace_usage).values(**key, **known)
    sums = {name: func.coalesce(workspace_usage.c[name], 0) + row.excluded[name] for name in known}
    transaction.connection.execute(row.on_conflict_do_update(index_elements=list(key), set_=sums))


def _enforce_budget(connection: Connection, workspace_id: WorkspaceId) -> BudgetStatus | None:
    """Update `exhausted_until`. The row is locked before the sum is read, so concurrent settles see each other."""
    row = connection.execute(_select_budget(workspace_id).with_for_update()).first()
    if row is None:
        return None
    status = _read_status(connection, row)
    until = status.resets_at if status.exhausted else None
    if until != row.exhausted_until:
        connection.execute(update(budgets).where(budgets.c.workspace_id == workspace_id).values(exhausted_until=until))
    return status


def _select_budget(workspace_id: WorkspaceId) -> Any:
    return select(budgets, now().label("now")).where(budgets.c.workspace_id == workspace_id)


def _read_status(connection: Connection, row: Any) -> BudgetStatus:
    budget = Budget(BudgetPeriod(row.period), row.max_tokens, row.max_cost_usd)
    start, end = budget.period.bounds(row.now)
    by_agent = _sum_by_agent(connection, row.workspace_id, start.date(), date.max)
    return BudgetStatus(budget, sum(by_agent.values(), UNKNOWN_USAGE), end)


def _sum_by_agent(connection: Connection, workspace_id: WorkspaceId, since: date, until: date) -> dict[str, Usage]:
    c = workspace_usage.c
    sums = [cast(func.sum(c[name]), c[name].type).label(name) for name in Usage.__slots__]
    statement = select(c.agent, *sums).where(c.workspace_id == workspace_id, c.day.between(since, until))
    rows = connection.execute(statement.group_by(c.agent).order_by(c.agent))
    return {row.agent: usage_from_dict(row._asdict()) for row in rows}
