"""Add finished runs and past days' usage to running totals.

The leader follows the index on `runs.ended_at` with a stored cursor, so starting and settling a run write nothing for
the totals. The cursor moves by compare-and-set, in the transaction that adds to them.
"""

from collections import defaultdict
from collections.abc import Sequence
from datetime import UTC, date, datetime, timedelta
from typing import Any

from sqlalchemy import Column, Connection, cast, delete, func, select, text, union_all, update

from oah.adapters.sql.columns import in_values, now
from oah.adapters.sql.db.transaction import Repository, Transaction
from oah.adapters.sql.monitoring.endings import find_batch_end, group_endings
from oah.adapters.sql.schema.results import workspace_usage
from oah.adapters.sql.schema.runs import workspaces
from oah.adapters.sql.schema.totals import CURSOR_ID, pool_totals, totals_cursor, uncounted_endings, usage_totals
from oah.adapters.sql.workspace_usage import AMOUNTS
from oah.core.model.runs.report import usage_from_dict
from oah.core.policy.monitoring.totals import Endings
from oah.ports.store.monitoring.totals import Totals

MAX_POOLS = 200
"""The most pools that get their own totals.

Any caller can name a pool, so further pools share the totals of `other`.
"""
_FIRST_LOOKBACK = timedelta(hours=1)
_OLDEST_WRITE = text(
    "SELECT min(xact_start) FROM pg_stat_activity WHERE datname = current_database() AND backend_xid IS NOT NULL"
    " AND pid <> pg_backend_pid() AND backend_type = 'client backend' AND xact_start > now() - interval '2 minutes'"
)


class TotalsRepository(Repository):
    """Keeps running totals of finished runs and of usage. Implements `TotalsStore`."""

    def advance(self, *, margin: timedelta, limit: int) -> bool:
        with self._transaction() as transaction:
            connection = transaction.connection
            self._database.prefer_index_scans(connection)
            cursor = _read_cursor(transaction)
            horizon = _find_horizon(connection, cursor.now - margin)
            until = find_batch_end(connection, cursor.runs_until, horizon, limit)
            _count_runs(transaction, cursor.runs_until, until)
            if cursor.runs_until > cursor.now:  # The database's clock was set back.
                _move_cursor(connection, totals_cursor.c.runs_until, cursor.runs_until, cursor.now)
            # Shortly after midnight, a transaction can still add to yesterday's usage.
            _count_usage(transaction, cursor.usage_before, cursor.now.astimezone(UTC).date() - timedelta(days=1))
        return until == horizon

    def read(self) -> Totals:
        pools: defaultdict[str, dict[str, float]] = defaultdict(dict)
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            for pool, name, amount in connection.execute(select(pool_totals)):
                pools[pool][name] = amount
            names = {row.id: row.name for row in connection.execute(select(workspaces.c.id, workspaces.c.name))}
            since = func.coalesce(select(totals_cursor.c.usage_before).scalar_subquery(), date.min)
            recent = _select_days(connection, list(names)).where(workspace_usage.c.day >= since)
            rows = connection.execute(_sum_usage(union_all(select(usage_totals), recent))).all()
        usage = {
            (names.get(row.workspace_id, row.workspace_id), row.agent): usage_from_dict(row._asdict()) for row in rows
        }
        return Totals(dict(pools), usage)


def _read_cursor(transaction: Transaction) -> Any:
    connection = transaction.connection
    statement = select(totals_cursor, now().label("now"))
    if cursor := connection.execute(statement).first():
        return cursor
    start = connection.execute(select(now())).scalar_one() - _FIRST_LOOKBACK
    transaction.insert_or_ignore(totals_cursor, id=CURSOR_ID, runs_until=start, usage_before=date.min)
    return connection.execute(statement).one()


def _move_cursor(connection: Connection, column: Column[Any], old: date, new: date) -> bool:
    return bool(connection.execute(update(totals_cursor).where(column == old).values({column: new})).rowcount)


def _find_horizon(connection: Connection, latest: datetime) -> datetime:
    """Return the time up to which all endings of runs are committed, which is at most `latest`.

    On PostgreSQL, the oldest open write transaction limits that time. On SQLite, no other write can be open.
    """
    oldest_write = connection.scalar(_OLDEST_WRITE) if connection.dialect.name == "postgresql" else None
    return min(latest, oldest_write or latest)


def _count_runs(transaction: Transaction, after: datetime, until: datetime) -> None:
    connection = transaction.connection
    groups = group_endings(connection, after, until)
    if groups and _move_cursor(connection, totals_cursor.c.runs_until, after, until):
        _add_endings(transaction, groups)
        connection.execute(delete(uncounted_endings).where(uncounted_endings.c.ended_at <= until))


def _add_endings(transaction: Transaction, groups: Sequence[Endings]) -> None:
    pools = set(transaction.connection.scalars(select(pool_totals.c.pool).distinct()))
    additions: defaultdict[tuple[str, str], float] = defaultdict(float)
    for group in groups:
        pool = group.pool if group.pool in pools or len(pools) < MAX_POOLS else "other"
        pools.add(pool)
        for name, amount in group.list_additions().items():
            additions[pool, name] += amount
    row = transaction.upsert(pool_totals)
    sums = {"amount": pool_totals.c.amount + row.excluded.amount}
    transaction.connection.execute(
        row.on_conflict_do_update(index_elements=["pool", "name"], set_=sums),
        [{"pool": pool, "name": name, "amount": amount} for (pool, name), amount in additions.items()],
    )


def _count_usage(transaction: Transaction, since: date, before: date) -> None:
    connection = transaction.connection
    if since >= before or not _move_cursor(connection, totals_cursor.c.usage_before, since, before):
        return
    days = _select_days(connection, connection.scalars(select(workspaces.c.id)).all())
    added = _sum_usage(days.where(workspace_usage.c.day >= since, workspace_usage.c.day < before))
    rows = transaction.upsert(usage_totals).from_select(list(usage_totals.c), added)
    old, new = usage_totals.c, rows.excluded
    sums = {name: func.coalesce(old[name] + new[name], old[name], new[name]) for name in AMOUNTS}
    connection.execute(rows.on_conflict_do_update(index_elements=["workspace_id", "agent"], set_=sums))


def _select_days(connection: Connection, workspace_ids: Sequence[str]) -> Any:
    """Select daily usage. Naming the workspaces lets a condition on the day use the primary key."""
    columns = (workspace_usage.c[column.name] for column in usage_totals.c)
    return select(*columns).where(in_values(connection, workspace_usage.c.workspace_id, workspace_ids))


def _sum_usage(rows: Any) -> Any:
    c = rows.subquery().c
    sums = (cast(func.sum(c[name]), c[name].type).label(name) for name in AMOUNTS)
    return select(c.workspace_id, c.agent, *sums).group_by(c.workspace_id, c.agent)
