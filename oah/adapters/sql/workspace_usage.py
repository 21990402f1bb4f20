"""Keep each workspace's usage per UTC day and agent profile.

Tokens without a price are also counted in a companion row, as its `input_tokens`. Its key names no real workspace, so
releases that do not know these rows never add them to a total.
"""

from __future__ import annotations

from dataclasses import asdict
from datetime import UTC, date

from sqlalchemy import BigInteger, Connection, and_, case, cast, func, select

from oah.adapters.sql.columns import now
from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.schema.results import workspace_usage
from oah.core.model.ids import WorkspaceId
from oah.core.model.report import usage_from_dict
from oah.core.model.usage import Usage, UsageChange

_AMOUNTS = ("input_tokens", "output_tokens", "cached_tokens", "cost_usd")
_COMPANION = "{}/unpriced"


def add_to_today(transaction: Transaction, workspace_id: WorkspaceId, agent: str, change: UsageChange) -> None:
    """Add to the totals of the database's current day."""
    today = transaction.connection.execute(select(now())).scalar_one().astimezone(UTC).date()
    key = {"workspace_id": workspace_id, "day": today, "agent": agent}
    known = {name: value for name, value in asdict(change.added).items() if name in _AMOUNTS and value is not None}
    _add_to_row(transaction, key, known)
    if change.unpriced_tokens:
        companion = {**key, "workspace_id": _COMPANION.format(workspace_id)}
        _add_to_row(transaction, companion, {"input_tokens": change.unpriced_tokens})


def sum_by_agent(connection: Connection, workspace_id: WorkspaceId, since: date, until: date) -> dict[str, Usage]:
    """Return the totals between two days, both included."""
    c = workspace_usage.c
    companion = workspace_usage.alias("companion")
    matches = and_(
        companion.c.workspace_id == _COMPANION.format(workspace_id),
        companion.c.day == c.day,
        companion.c.agent == c.agent,
    )
    tokens = func.coalesce(c.input_tokens, 0) + func.coalesce(c.output_tokens, 0)
    unpriced = case((c.cost_usd.is_(None), tokens), else_=func.coalesce(companion.c.input_tokens, 0))
    sums = [cast(func.sum(c[name]), c[name].type).label(name) for name in _AMOUNTS]
    statement = (
        select(c.agent, *sums, cast(func.sum(unpriced), BigInteger).label("unpriced"))
        .select_from(workspace_usage.outerjoin(companion, matches))
        .where(c.workspace_id == workspace_id, c.day.between(since, until))
    )
    rows = connection.execute(statement.group_by(c.agent).order_by(c.agent))
    return {row.agent: usage_from_dict(row._asdict()).with_unpriced(row.unpriced) for row in rows}


def _add_to_row(transaction: Transaction, key: dict[str, object], amounts: dict[str, float]) -> None:
    row = transaction.upsert(workspace_usage).values(**key, **amounts)
    sums = {name: func.coalesce(workspace_usage.c[name], 0) + row.excluded[name] for name in amounts}
    transaction.connection.execute(row.on_conflict_do_update(index_elements=list(key), set_=sums))
