"""Store run reports, usage totals, workspace budgets and providers' rate limits.

Locks are taken in this order: sessions, usage rows by key, budgets by workspace.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from datetime import date, timedelta
from typing import Any

from sqlalchemy import Connection, delete, exists, func, select, update

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.columns import MICROSECOND, age_us, now, now_plus_us
from oah.adapters.sql.db.rows import decode_description, session_from_row
from oah.adapters.sql.db.text import sanitize_json
from oah.adapters.sql.db.transaction import Repository, Transaction
from oah.adapters.sql.db.usage_metrics import RecordedUsage
from oah.adapters.sql.pull_requests import count_outcomes
from oah.adapters.sql.schema.results import budgets, provider_holds, workspace_usage
from oah.adapters.sql.schema.runs import run_attempts, runs, sessions, workspaces
from oah.adapters.sql.workspace_usage import add_to_today, sum_by_actor, sum_by_agent, sum_by_repository, sum_reviews
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.providers.budget import Budget, BudgetPeriod, BudgetStatus
from oah.core.model.providers.usage import UNKNOWN_USAGE, RepositoryUsage, ReviewCounts, Usage, UsageChange, sum_usage
from oah.core.model.providers.usage_limit import UsageLimit
from oah.core.model.runs.report import report_from_dict, usage_from_dict
from oah.ports.store.types import RunFence, Settlement

HOLD_MESSAGE = "hold_message"
"""The key in an attempt's `usage` for the provider's explanation of `held_until`."""


class UsageRepository(Repository):
    """Implements `UsageStore`."""

    def usage_by_agent(
        self, workspace_id: WorkspaceId, *, since: date | None = None, until: date | None = None
    ) -> Mapping[str, Usage]:
        """Return the totals per agent profile between two UTC days, both included."""
        with self._database.read() as connection:
            return sum_by_agent(connection, workspace_id, since or date.min, until or date.max)

    def usage_by_actor(
        self, workspace_id: WorkspaceId, *, since: date | None = None, until: date | None = None
    ) -> Mapping[str, Mapping[str, Usage]]:
        """Return each actor's totals per agent profile. Child runs count for the actor of their first ancestor."""
        with self._database.read() as connection:
            return sum_by_actor(connection, workspace_id, since or date.min, until or date.max)

    def usage_by_repository(
        self, workspace_id: WorkspaceId, *, since: date | None, until: date | None, actor: str | None
    ) -> Mapping[str, RepositoryUsage]:
        """Return each repository's totals and pull requests, for one actor or for all, ordered by name."""
        scope = (workspace_id, since or date.min, until or date.max, actor)
        with self._database.read() as connection:
            totals = sum_by_repository(connection, *scope)
            counts = count_outcomes(connection, *scope)
            reviews = sum_reviews(connection, *scope)
        return {
            name: RepositoryUsage(
                totals.get(name, UNKNOWN_USAGE),
                counts[name, "opened"],
                counts[name, "merged"],
                counts[name, "closed"],
                reviews.get(name, ReviewCounts()),
            )
            for name in sorted({*totals, *reviews, *(name for name, _ in counts)})
        }

    def list_metered_workspaces(self, *, since: date | None) -> list[WorkspaceId]:
        """Return the workspaces that have a budget, or usage since a UTC day, ordered by name."""
        used = workspace_usage.c
        has_usage = exists().where(used.workspace_id == workspaces.c.id, used.day >= (since or date.min))
        statement = select(workspaces.c.id).where(has_usage | workspaces.c.id.in_(select(budgets.c.workspace_id)))
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            return list(connection.scalars(statement.order_by(workspaces.c.name)))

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

    def record_usage(self, fence: RunFence, total: Usage, model: str = "") -> None:
        """See ports.store.results.UsageStore."""
        with self._transaction([fence.session_id]) as transaction:
            record_attempt_usage(transaction, fence, total, model)

    def list_limits(self, run_id: RunId, workspace_id: WorkspaceId) -> list[UsageLimit]:
        """See ports.store.results.UsageStore."""
        line = select(runs.c.id, runs.c.parent_run_id).where(runs.c.id == run_id).cte("line", recursive=True)
        line = line.union(select(runs.c.id, runs.c.parent_run_id).join(line, runs.c.id == line.c.parent_run_id))
        options = (runs.c.options["max_tokens"].as_float(), runs.c.options["max_cost_usd"].as_float())
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            rows = connection.execute(select(runs.c.id, *options).join(line, runs.c.id == line.c.id)).all()
            limits = [
                UsageLimit(owner, tokens and int(tokens), cost, _sum_tree(connection, owner))
                for owner, tokens, cost in rows
                if tokens or cost
            ]
            if row := connection.execute(_select_budget(workspace_id).where(budgets.c.stop_active_runs)).first():
                limits.append(UsageLimit(None, row.max_tokens, row.max_cost_usd, _read_status(connection, row).used))
        return limits

    def has_limited_run(self, session_id: SessionId) -> bool:
        """See ports.store.results.UsageStore."""
        limit = func.coalesce(runs.c.options["max_tokens"].as_float(), runs.c.options["max_cost_usd"].as_float())
        statement = select(runs.c.report["usage"]).where(runs.c.session_id == session_id, limit.is_not(None))
        with self._database.read() as connection:
            return any(map(usage_from_dict, connection.scalars(statement).all()))

    def hold_key(self, digest: str, wait: timedelta) -> None:
        """See ports.store.results.UsageStore."""
        c = provider_holds.c
        with self._transaction() as transaction:
            row = transaction.upsert(provider_holds).values(key_digest=digest, held_until=_after(wait))
            later = row.excluded.held_until
            transaction.connection.execute(
                row.on_conflict_do_update(
                    index_elements=[c.key_digest], set_={"held_until": later}, where=c.held_until < later
                )
            )
            expired = select(c.key_digest).where(c.held_until < now()).with_for_update(skip_locked=True)
            transaction.connection.execute(delete(provider_holds).where(c.key_digest.in_(expired)))

    def find_key_hold(self, digest: str) -> timedelta:
        """See ports.store.results.UsageStore."""
        statement = select(age_us(provider_holds.c.held_until)).where(provider_holds.c.key_digest == digest)
        with self._database.read() as connection:
            return timedelta(microseconds=max(-(connection.execute(statement).scalar() or 0), 0))

    def mark_held(self, fence: RunFence, wait: timedelta, message: str = "") -> None:
        """See ports.store.results.UsageStore."""
        key = {"run_id": fence.run_id, "attempt": fence.attempt}
        until = _after(wait) if wait > timedelta(0) else None
        with self._transaction([fence.session_id]) as transaction:
            stored = transaction.connection.execute(select(run_attempts.c.usage).filter_by(**key)).scalar()
            usage = {**decode_description(stored), HOLD_MESSAGE: message}
            transaction.connection.execute(update(run_attempts).filter_by(**key).values(held_until=until, usage=usage))


def record_attempt_usage(transaction: Transaction, fence: RunFence, total: Usage, model: str = "") -> None:
    """Count what an unsettled attempt has used beyond its recorded usage. The session must be locked."""
    connection, is_run = transaction.connection, runs.c.id == fence.run_id
    change = _advance_attempt(connection, fence, total)
    if change.added:
        report = decode_description(connection.execute(select(runs.c.report).where(is_run)).scalar())
        usage = asdict(change.apply_to(usage_from_dict(report.get("usage"))))
        connection.execute(update(runs).where(is_run).values(report={**report, "usage": usage}))
        _add_to_totals(transaction, [(fence, change)], model)


def record_reports(transaction: Transaction, settled: Sequence[Settlement]) -> None:
    """Add the reports of attempts that this transaction settled, without the usage that is already recorded."""
    connection, spent = transaction.connection, []
    for settlement in settled:
        report, is_run = settlement.outcome.report, runs.c.id == settlement.fence.run_id
        if not report:
            continue
        change = _advance_attempt(connection, settlement.fence, report.usage) if report.usage else UsageChange()
        earlier = report_from_dict(connection.execute(select(runs.c.report).where(is_run)).scalar())
        merged = replace(earlier.followed_by(report), usage=change.apply_to(earlier.usage))
        connection.execute(update(runs).where(is_run).values(report=sanitize_json(merged.to_dict())))
        if change.added:
            spent.append((settlement.fence, change))
    _add_to_totals(transaction, spent)


def _advance_attempt(connection: Connection, fence: RunFence, total: Usage) -> UsageChange:
    """Raise an attempt's recorded usage to `total`, and return the difference. The session must be locked."""
    key = {"run_id": fence.run_id, "attempt": fence.attempt}
    row = connection.execute(select(run_attempts.c.usage).filter_by(**key)).first()
    if row is None:
        return UsageChange()
    stored = decode_description(row.usage)
    recorded = usage_from_dict(stored)
    total = recorded.at_least(total)
    if total != recorded:
        connection.execute(update(run_attempts).filter_by(**key).values(usage={**stored, **asdict(total)}))
    return UsageChange(total.since(recorded), total.count_unpriced() - recorded.count_unpriced())


def _sum_tree(connection: Connection, run_id: RunId) -> Usage:
    """Add up the usage of a run and all its descendants."""
    tree = select(runs.c.id).where(runs.c.id == run_id).cte("tree", recursive=True)
    tree = tree.union(select(runs.c.id).join(tree, runs.c.parent_run_id == tree.c.id))
    found = connection.scalars(select(runs.c.report["usage"]).join(tree, runs.c.id == tree.c.id))
    return sum(map(usage_from_dict, found), UNKNOWN_USAGE)


def _after(wait: timedelta) -> Any:
    return now_plus_us(wait // MICROSECOND)


def _add_to_totals(transaction: Transaction, spent: Sequence[tuple[RunFence, UsageChange]], model: str = "") -> None:
    """Add usage to its sessions and workspaces, and update their budgets."""
    connection = transaction.connection
    changes = [(session_from_row(transaction.sessions[fence.session_id]), fence, change) for fence, change in spent]
    changes.sort(key=lambda each: (each[0].workspace_id, each[0].lane.profile))
    for session, fence, change in changes:
        agent = session.lane.profile
        connection.execute(
            update(sessions).filter_by(id=session.id).values(usage=asdict(change.apply_to(session.usage)))
        )
        add_to_today(transaction, session, change, fence.run_id)
        workspace = connection.execute(select(workspaces.c.name).filter_by(id=session.workspace_id)).scalar_one()
        used_model = model or session.options.get("model") or "default"
        transaction.recorded_usage.append(RecordedUsage(workspace, agent, used_model, change.added))
    for workspace_id in sorted({session.workspace_id for session, *_ in changes}):
        _enforce_budget(connection, workspace_id)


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
    budget = Budget(BudgetPeriod(row.period), row.max_tokens, row.max_cost_usd, row.stop_active_runs)
    start, end = budget.period.bounds(row.now)
    by_agent = sum_by_agent(connection, row.workspace_id, start.date(), date.max)
    return BudgetStatus(budget, sum_usage(by_agent.values()), end)
