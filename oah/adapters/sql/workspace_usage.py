"""Keep each workspace's usage per UTC day, agent profile, actor and repository.

Tokens without a price are also counted in a companion row, as its `input_tokens`. Its key names no real workspace, so
releases that do not know these rows never add them to a total.
"""

from __future__ import annotations

from dataclasses import asdict
from datetime import UTC, date, datetime

from sqlalchemy import BigInteger, Connection, Table, and_, case, cast, func, select

from oah.adapters.sql.columns import now
from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.schema.results import actor_usage, repository_usage, review_totals, workspace_usage
from oah.adapters.sql.schema.runs import runs
from oah.core.model.access.actor import UNKNOWN, find_run
from oah.core.model.ids import RunId, WorkspaceId
from oah.core.model.providers.usage import ReviewCounts, Usage, UsageChange
from oah.core.model.repositories.repository import GitRepository
from oah.core.model.runs.report import usage_from_dict
from oah.core.model.sessions.session import Session
from oah.core.model.watches.review import ReviewTally
from oah.core.policy.runs.children import MAX_TREE_DEPTH

AMOUNTS = ("input_tokens", "output_tokens", "cached_tokens", "cost_usd")
_COMPANION = "{}/unpriced"


def read_today(connection: Connection) -> date:
    """Return the database's current UTC day."""
    timestamp: datetime = connection.execute(select(now())).scalar_one()
    return timestamp.astimezone(UTC).date()


def add_to_today(transaction: Transaction, session: Session, change: UsageChange, run_id: RunId) -> None:
    """Add a run's usage to the totals of the database's current day."""
    today = read_today(transaction.connection)
    key = {"workspace_id": session.workspace_id, "day": today, "agent": session.lane.profile}
    known = {name: value for name, value in asdict(change.added).items() if name in AMOUNTS and value is not None}
    _add_to_row(transaction, workspace_usage, key, known)
    if change.unpriced_tokens:
        companion = {**key, "workspace_id": _COMPANION.format(session.workspace_id)}
        _add_to_row(transaction, workspace_usage, companion, {"input_tokens": change.unpriced_tokens})
    amounts = {**known, "unpriced_tokens": change.unpriced_tokens}
    if actor := find_responsible_actor(transaction.connection, run_id):
        _add_to_row(transaction, actor_usage, {**key, "actor": actor}, amounts)
    if session.repository is not None:
        part = {**key, "repository": name_repository(session.repository), "actor": actor or UNKNOWN}
        _add_to_row(transaction, repository_usage, part, amounts)


def add_review(transaction: Transaction, workspace_id: WorkspaceId, repository: str, tally: ReviewTally) -> None:
    """Add a completed review to the totals of the database's current day."""
    key = {"workspace_id": workspace_id, "day": read_today(transaction.connection), "repository": repository}
    amounts: dict[str, float] = {"reviews": 1, "findings": tally.findings, "fixed": tally.fixed}
    _add_to_row(transaction, review_totals, {**key, "actor": tally.actor or UNKNOWN}, amounts)


def sum_reviews(
    connection: Connection, workspace_id: WorkspaceId, since: date, until: date, actor: str | None
) -> dict[str, ReviewCounts]:
    """Return each repository's reviews between two days, both included, for one actor or for all."""
    c = review_totals.c
    sums = [cast(func.sum(column), BigInteger) for column in (c.reviews, c.findings, c.fixed)]
    statement = select(c.repository, *sums).where(c.workspace_id == workspace_id, c.day.between(since, until))
    if actor is not None:
        statement = statement.where(c.actor == actor)
    return {name: ReviewCounts(*counts) for name, *counts in connection.execute(statement.group_by(c.repository))}


def name_repository(repository: GitRepository) -> str:
    """Return the name under which a repository's usage and pull requests are counted."""
    return repository.name or repository.url


def find_responsible_actor(connection: Connection, run_id: RunId) -> str | None:
    """Return a run's actor. A run that an agent has submitted counts for the actor of that agent's run."""
    actor: str | None = None
    for _ in range(MAX_TREE_DEPTH + 1):
        actor = connection.scalar(select(runs.c.actor).where(runs.c.id == run_id))
        parent = find_run(actor)
        if parent is None:
            break
        run_id = parent
    return actor


def sum_by_actor(
    connection: Connection, workspace_id: WorkspaceId, since: date, until: date
) -> dict[str, dict[str, Usage]]:
    """Return each actor's totals per agent profile between two days, both included."""
    c = actor_usage.c
    sums = [cast(func.sum(c[name]), c[name].type).label(name) for name in (*AMOUNTS, "unpriced_tokens")]
    statement = select(c.actor, c.agent, *sums).where(c.workspace_id == workspace_id, c.day.between(since, until))
    totals: dict[str, dict[str, Usage]] = {}
    for row in connection.execute(statement.group_by(c.actor, c.agent).order_by(c.actor, c.agent)):
        totals.setdefault(row.actor, {})[row.agent] = usage_from_dict(row._asdict()).with_unpriced(row.unpriced_tokens)
    return totals


def sum_by_repository(
    connection: Connection, workspace_id: WorkspaceId, since: date, until: date, actor: str | None
) -> dict[str, Usage]:
    """Return each repository's totals between two days, both included, for one actor or for all."""
    c = repository_usage.c
    sums = [cast(func.sum(c[name]), c[name].type).label(name) for name in (*AMOUNTS, "unpriced_tokens")]
    statement = select(c.repository, *sums).where(c.workspace_id == workspace_id, c.day.between(since, until))
    if actor is not None:
        statement = statement.where(c.actor == actor)
    rows = connection.execute(statement.group_by(c.repository))
    return {row.repository: usage_from_dict(row._asdict()).with_unpriced(row.unpriced_tokens) for row in rows}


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
    sums = [cast(func.sum(c[name]), c[name].type).label(name) for name in AMOUNTS]
    statement = (
        select(c.agent, *sums, cast(func.sum(unpriced), BigInteger).label("unpriced"))
        .select_from(workspace_usage.outerjoin(companion, matches))
        .where(c.workspace_id == workspace_id, c.day.between(since, until))
    )
    rows = connection.execute(statement.group_by(c.agent).order_by(c.agent))
    return {row.agent: usage_from_dict(row._asdict()).with_unpriced(row.unpriced) for row in rows}


def _add_to_row(transaction: Transaction, table: Table, key: dict[str, object], amounts: dict[str, float]) -> None:
    row = transaction.upsert(table).values(**key, **amounts)
    sums = {name: func.coalesce(table.c[name], 0) + row.excluded[name] for name in amounts}
    transaction.connection.execute(row.on_conflict_do_update(index_elements=list(key), set_=sums))
