"""Read session events after a cursor.

Each event is written under the session's lock by the transaction that causes it.
"""

from collections.abc import Mapping

from sqlalchemy import bindparam, select

from oah.adapters.sql.db.constant import Statement
from oah.adapters.sql.db.decoding import decode_readable
from oah.adapters.sql.db.rows import EVENT_COLUMNS, event_from_row
from oah.adapters.sql.db.transaction import Repository, pick_columns
from oah.adapters.sql.schema.runs import run_events
from oah.core.model.ids import RunId, SessionId
from oah.core.model.runs.event import Event

_NEXT_EVENTS = (
    select(*pick_columns(run_events, EVENT_COLUMNS))
    .where(run_events.c.number > bindparam("after"))
    .order_by(run_events.c.number)
    .limit(bindparam("limit"))
)
_READ_SESSION_EVENTS = Statement(_NEXT_EVENTS.where(run_events.c.session_id == bindparam("session")))
_READ_RUN_EVENTS = Statement(_NEXT_EVENTS.where(run_events.c.run_id == bindparam("run")))


class EventRepository(Repository):
    """Repository for reading session events. Implements `EventStore`, which documents the methods."""

    def list_events(self, session_id: SessionId, *, after: int, limit: int, run_id: RunId | None = None) -> list[Event]:
        """Return the events of a session, or of one of its runs, numbered above `after`, in order."""
        if run_id is None:
            return self.list_events_since({session_id: after}, limit=limit)
        with self._database.stream() as sql:
            rows = sql.execute(_READ_RUN_EVENTS, run=run_id, after=after, limit=limit)()
        return decode_readable(event_from_row, (row for row in rows if row.session_id == session_id))

    def list_events_since(self, cursors: Mapping[SessionId, int], *, limit: int) -> list[Event]:
        # Sessions share `limit` equally, so that none is starved.
        if not cursors:
            return []
        share = max(1, limit // len(cursors))
        reads = [{"session": session, "after": after, "limit": share} for session, after in sorted(cursors.items())]
        with self._database.stream() as sql:
            rows = sql.execute_many(_READ_SESSION_EVENTS, reads)()
        return decode_readable(event_from_row, rows[:limit])
