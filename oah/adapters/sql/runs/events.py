"""Read session events after a cursor.

Each event is written under the session's lock by the transaction that causes it.
"""

from __future__ import annotations

from collections.abc import Mapping

from sqlalchemy import BigInteger, String, and_, case, column, func, select, values

from oah.adapters.sql.db.decoding import decode_readable
from oah.adapters.sql.db.rows import EVENT_COLUMNS, event_from_row
from oah.adapters.sql.db.transaction import Repository, pick_columns
from oah.adapters.sql.schema.runs import run_events
from oah.core.model.ids import RunId, SessionId
from oah.core.model.runs.event import Event


class EventRepository(Repository):
    """Repository for reading session events."""

    def list_events(self, session_id: SessionId, *, after: int, limit: int, run_id: RunId | None = None) -> list[Event]:
        """Return the events of a session, or of one of its runs, numbered above `after`, in order."""
        statement = (
            select(*pick_columns(run_events, EVENT_COLUMNS))
            .where(run_events.c.session_id == session_id, run_events.c.number > after)
            .order_by(run_events.c.number)
            .limit(limit)
        )
        if run_id is not None:
            statement = statement.where(run_events.c.run_id == run_id)
        with self._database.read() as connection:
            return decode_readable(event_from_row, connection.execute(statement))

    def list_events_since(self, cursors: Mapping[SessionId, int], *, limit: int) -> list[Event]:
        """Return each session's events after its cursor, in one query.

        Sessions share `limit` equally so that none is starved.
        """
        if not cursors:
            return []
        if len(cursors) == 1:  # The usual case. SQLAlchemy compiles a statement with VALUES on every call.
            [(session_id, after)] = cursors.items()
            return self.list_events(session_id, after=after, limit=limit)
        named = values(column("session_id", String), column("behind", BigInteger), name="asked")
        requested = named.data(list(cursors.items())).cte("asked")
        share = max(1, limit // len(cursors))
        # Event numbers have no gaps, so a range acts as a limit. Start above any events that retention has deleted.
        oldest = (
            select(func.coalesce(func.min(run_events.c.number), 1) - 1)
            .where(run_events.c.session_id == requested.c.session_id)
            .scalar_subquery()
        )
        starts = select(
            requested.c.session_id,
            case((requested.c.behind < oldest, oldest), else_=requested.c.behind).label("behind"),
        ).cte("starts")
        statement = (
            select(*pick_columns(run_events, EVENT_COLUMNS))
            .select_from(starts)
            .join(
                run_events,
                and_(
                    run_events.c.session_id == starts.c.session_id,
                    run_events.c.number > starts.c.behind,
                    run_events.c.number <= starts.c.behind + share,
                ),
            )
            .order_by(run_events.c.session_id, run_events.c.number)
            .limit(limit)
        )
        with self._database.read() as connection:
            return decode_readable(event_from_row, connection.execute(statement))
