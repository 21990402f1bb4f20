"""Read finished runs with their attempts and steps."""

from collections import defaultdict
from datetime import datetime

from sqlalchemy import Connection, or_, select, text

from oah.adapters.sql.db.decoding import decode_readable
from oah.adapters.sql.db.rows import ATTEMPT_COLUMNS, STEP_COLUMNS, attempt_from_row, run_from_row, step_from_row
from oah.adapters.sql.db.transaction import Repository, pick_columns
from oah.adapters.sql.runs.runs import EXCERPT_COLUMNS
from oah.adapters.sql.schema.runs import ENDED, run_attempts, run_steps, runs, sessions
from oah.core.model.runs.run import Attempt, Step
from oah.core.model.runs.trace import RunHistory
from oah.ports.store.monitoring.run_history import HistoryCursor


class RunHistoryRepository(Repository):
    """Reads finished runs with their attempts and steps. Implements `RunHistoryStore`."""

    def list_ended(
        self, after: HistoryCursor, *, until: datetime, limit: int
    ) -> tuple[list[RunHistory], HistoryCursor]:
        agent = select(sessions.c.agent).where(sessions.c.id == runs.c.session_id).scalar_subquery()
        statement = (
            select(*EXCERPT_COLUMNS, agent)
            .where(
                text(ENDED),  # The literal condition selects the partial index on ended_at.
                runs.c.ended_at.between(after.ended_at, until),
                or_(runs.c.ended_at > after.ended_at, runs.c.id > after.run_id),
            )
            .order_by(runs.c.ended_at, runs.c.id)
            .limit(limit)
        )
        with self._database.read() as connection:
            rows = connection.execute(statement).all()
            if not rows:
                return [], after
            ids = [row.id for row in rows]
            attempts, steps = _read_attempts(connection, ids), _read_steps(connection, ids)
        histories = decode_readable(
            lambda row: RunHistory(
                run=run_from_row(row[:-1]),
                agent=row[-1],
                ended_at=row.ended_at,
                attempts=attempts[row.id],
                steps=steps[row.id],
            ),
            rows,
        )
        return histories, HistoryCursor(rows[-1].ended_at, rows[-1].id)


def _read_attempts(connection: Connection, ids: list[str]) -> defaultdict[str, list[Attempt]]:
    statement = select(*pick_columns(run_attempts, ATTEMPT_COLUMNS)).where(run_attempts.c.run_id.in_(ids))
    by_run: defaultdict[str, list[Attempt]] = defaultdict(list)
    for attempt in decode_readable(attempt_from_row, connection.execute(statement.order_by(run_attempts.c.attempt))):
        by_run[attempt.run_id].append(attempt)
    return by_run


def _read_steps(connection: Connection, ids: list[str]) -> defaultdict[str, list[Step]]:
    statement = (
        select(*pick_columns(run_steps, STEP_COLUMNS))
        .where(run_steps.c.run_id.in_(ids), run_steps.c.kind != "system")
        .order_by(run_steps.c.number)
    )
    by_run: defaultdict[str, list[Step]] = defaultdict(list)
    for step in decode_readable(step_from_row, connection.execute(statement)):
        by_run[step.run_id].append(step)
    return by_run
