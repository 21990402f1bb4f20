"""Remove an erased session's texts from a watch's records of issues and pull requests."""

from collections.abc import Mapping
from typing import Any

from sqlalchemy import Connection, and_, or_, select, update

from oah.adapters.sql.db.rows import SESSION_COLUMNS, session_from_row
from oah.adapters.sql.db.transaction import pick_columns
from oah.adapters.sql.schema.runs import sessions
from oah.adapters.sql.schema.watches import watch_threads, watches
from oah.core.model.forges.labels import read_issue_number
from oah.core.model.ids import SessionId

_WORK_TEXTS: Mapping[str, Any] = {"approved": None, "orders": [], "omissions": [], "outbox": []}
"""The issue's approved text, a writer's answers, and the comments that wait to be posted."""
_REVIEW_TEXTS: Mapping[str, Any] = {"verdict": "", "outbox": []}


def clear_watch_texts(connection: Connection, session_id: SessionId) -> None:
    """Clear the texts that threads have from a closed session. The lists of handled events stay."""
    row = connection.execute(select(*pick_columns(sessions, SESSION_COLUMNS)).filter_by(id=session_id)).first()
    session = None if row is None else session_from_row(row)
    if session is None or not isinstance(repository := session.options.get("repository"), dict):
        return
    watch = select(watches.c.id).filter_by(workspace_id=session.workspace_id, name=repository.get("name", ""))
    state, c = watch_threads.c.state, watch_threads.c
    worker = state["session_id"].as_string()
    # A thread that has restarted keeps the approved text, also before it has a new session.
    has_restarted = and_(worker.is_(None), c.kind == "issue", c.number == (read_issue_number(session.labels) or 0))
    has_reviewed = or_(*(state[(part, "session_id")].as_string() == session_id for part in ("review", "past_reviews")))
    for is_related, empty in ((or_(worker == session_id, has_restarted), _WORK_TEXTS), (has_reviewed, _REVIEW_TEXTS)):
        related = select(watch_threads).where(c.watch_id.in_(watch), is_related).with_for_update()
        for thread in connection.execute(related).all():
            this = update(watch_threads).filter_by(watch_id=thread.watch_id, kind=thread.kind, number=thread.number)
            connection.execute(this.values(state={**thread.state, **empty}, version=thread.version + 1))
