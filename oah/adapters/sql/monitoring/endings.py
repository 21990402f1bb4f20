"""Read the endings of runs for the running totals, and keep those that would disappear before they are counted.

An *ending* records how and when a run finished. It is in the run's row, or in `uncounted_endings` if the run was
requeued or deleted before it was counted. One transaction moves it, and one statement reads both tables. It is
therefore seen exactly once, without a lock.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Any

from sqlalchemy import Connection, Double, Text, case, cast, exists, func, insert, or_, select, text, union_all

from oah.adapters.sql.schema.runs import ENDED, runs, sessions
from oah.adapters.sql.schema.totals import CURSOR_ID, totals_cursor, uncounted_endings
from oah.core.model.runs.run import RecoveryState
from oah.core.model.storage.home import LOSS_CODES
from oah.core.policy.monitoring.totals import WAIT_BOUNDS, Endings


def keep_uncounted_endings(connection: Connection, run_ids: Sequence[str]) -> None:
    """Copy the uncounted endings of finished runs that this transaction is about to requeue or delete."""
    is_counted = exists().where(totals_cursor.c.id == CURSOR_ID, totals_cursor.c.runs_until >= runs.c.ended_at)
    endings = _select_endings(connection).where(runs.c.id.in_(run_ids), runs.c.ended_at.is_not(None), ~is_counted)
    connection.execute(insert(uncounted_endings).from_select(list(uncounted_endings.c), endings))


def find_batch_end(connection: Connection, after: datetime, until: datetime, limit: int) -> datetime:
    """Return the time by which `limit` more runs had ended, or `until` if there are fewer."""
    times = select(runs.c.ended_at).where(text(ENDED), runs.c.ended_at > after, runs.c.ended_at <= until)
    return connection.scalar(times.order_by(runs.c.ended_at).offset(limit - 1).limit(1)) or until


def group_endings(connection: Connection, after: datetime, until: datetime) -> list[Endings]:
    """Summarize the endings of a period in the database, so that the leader does no work for each run."""
    kept = uncounted_endings.c
    ending = union_all(
        _select_endings(connection).where(text(ENDED), runs.c.ended_at > after, runs.c.ended_at <= until),
        select(uncounted_endings).where(kept.ended_at > after, kept.ended_at <= until),
    ).subquery()
    wait = ending.c.wait_seconds
    bucket = case(
        *((wait <= bound, number) for number, bound in enumerate(WAIT_BOUNDS)), (wait.is_not(None), len(WAIT_BOUNDS))
    )
    keys = ending.c["pool", "status", "error_code", "is_quarantined", "has_lost_files"]
    statement = select(
        *keys,
        bucket.label("wait_bucket"),
        func.coalesce(func.sum(wait), 0.0).label("wait_seconds"),
        func.count().label("runs"),
    ).group_by(*keys, text("wait_bucket"))
    return [Endings(**row._asdict()) for row in connection.execute(statement)]


def _select_endings(connection: Connection) -> Any:
    """Select the columns of `uncounted_endings` from `runs`."""
    if connection.dialect.name == "postgresql":
        wait: Any = func.date_part("epoch", runs.c.started_at) - func.date_part("epoch", runs.c.queued_at)
    else:
        wait = (cast(runs.c.started_at, Double) - cast(runs.c.queued_at, Double)) / 1e6
    # Unlike a JSON function, a search of the text cannot fail on a damaged report.
    report = func.coalesce(cast(runs.c.report, Text), "")
    return select(
        runs.c.ended_at,
        runs.c.id,
        select(sessions.c.pool).where(sessions.c.id == runs.c.session_id).label("pool"),
        runs.c.status,
        runs.c.error_code,
        (func.coalesce(runs.c.recovery_state, "") == RecoveryState.QUARANTINED.value).label("is_quarantined"),
        or_(*(report.like(f'%"{code}"%') for code in LOSS_CODES)).label("has_lost_files"),
        cast(case((runs.c.started_at >= runs.c.queued_at, wait)), Double).label("wait_seconds"),
    )
