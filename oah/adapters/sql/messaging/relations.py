"""Read how a message's sender is related to its recipient. `oah.core.policy.messaging.relations` has the terms.

A covered message has its run in `sender.covered_by`. Once that run is cancelled or has reached its limit, the message
is *held*: it causes no wake, and waits for the session's next run.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

from sqlalchemy import ColumnElement, Connection, Select, func, select, true

from oah.adapters.sql.db.rows import SESSION_COLUMNS, session_from_row
from oah.adapters.sql.db.statements import Statements
from oah.adapters.sql.db.transaction import pick_columns
from oah.adapters.sql.runs.descendants import CASCADING_STOP_REASONS
from oah.adapters.sql.runs.runs import load_runs
from oah.adapters.sql.runs.session_settings import SELECT_ACTING_SESSION, acting_session_from_row, may_join_active_run
from oah.adapters.sql.schema.messaging import agent_messages
from oah.adapters.sql.schema.runs import runs, sessions
from oah.core.model.messaging.message import Sender
from oah.core.model.runs.run import Run, RunKind, RunStatus
from oah.core.model.sessions.delegation import MAX_MESSAGES, find_lead, get_name, read_delegated
from oah.core.model.sessions.session import Session
from oah.core.policy.access.admission import AdmissionRules
from oah.core.policy.messaging.relations import find_covering_run, require_reach
from oah.core.policy.runs.children import MAX_TREE_DEPTH
from oah.errors import Conflict

COVERED_BY = "covered_by"
HELD = "held"
"""Value of `reason` on a held message."""
NOT_HELD = agent_messages.c.reason.is_distinct_from(HELD)
_SENDER_NAME = agent_messages.c.sender["name"].as_string()


def admit_sender(connection: Connection, sender: Sender, recipient: Session, rules: AdmissionRules) -> dict[str, Any]:
    """Check that a sender may message the recipient, and return the extra fields to store with the sender.

    Those are the run that covers the message and, between a lead and its children, the sender's name. Raises Forbidden,
    or Conflict `message_loop`.
    """
    origin = None if sender.session_id is None else _find_acting_session(connection, sender.session_id)
    if origin is None:
        return {}
    lineage = _read_lineage(connection, recipient)
    is_answer = partial(_has_messaged, connection, recipient, origin)
    require_reach(_read_lineage(connection, origin), lineage, rules, is_answer=is_answer)
    covering = find_covering_run(_read_line(connection, sender.run_id), lineage)
    fields = {} if covering is None else {COVERED_BY: covering}
    if find_lead(origin) is None or find_lead(origin) != find_lead(recipient):
        return fields
    counts = select_message_counts([recipient.id], covering).where(get_name(origin) == _SENDER_NAME)
    if (connection.scalar(counts) or 0) >= MAX_MESSAGES:
        message = f"you have sent {get_name(recipient)} {MAX_MESSAGES} messages, which counts as a loop"
        raise Conflict(message, code="message_loop", hint="end your turn")
    return {**fields, "name": get_name(origin)}


def match_readable(sql: Statements, session_id: str) -> ColumnElement[bool]:
    """Build the condition for the messages that the active run of a session may read.

    A run with other settings than its session reads only those between a lead and its children, which are its own work.
    """
    return true() if may_join_active_run(sql, session_id) else _SENDER_NAME.is_not(None)


def select_message_counts(recipients: Sequence[str], covering: str | None) -> Select[Any]:
    """Build a query that counts the messages for which the run `covering` is responsible.

    The query returns one count for each pair of a named sender and one of the `recipients`.
    """
    c = agent_messages.c
    covered = (c.session_id.in_(recipients), c.sender[COVERED_BY].as_string() == covering, _SENDER_NAME.is_not(None))
    return select(func.count()).where(*covered).group_by(c.session_id, _SENDER_NAME)


def has_stopped_waking(connection: Connection, run_id: str, recipient: Session) -> bool:
    """Return whether the messages that a run covers must no longer wake their recipient.

    That is so once the run or one of its ancestors is cancelled, or once one of the run's wakes has reached a usage
    limit. If the recipient is a lead or a lead's child, a failure or a timeout counts like a cancellation.
    """
    failures = (RunStatus.FAILED, RunStatus.TIMED_OUT) if find_lead(recipient) else ()
    if any(
        run.stop_reason in CASCADING_STOP_REASONS or run.status in failures for run in _read_line(connection, run_id)
    ):
        return True
    limited = select(runs.c.id).filter_by(parent_run_id=run_id, kind=RunKind.WAKE.value, error_code="usage_limit")
    return connection.execute(limited.limit(1)).first() is not None


def find_session(connection: Connection, session_id: object) -> Session | None:
    """Return the session with this ID, which may be a subquery."""
    statement = select(*pick_columns(sessions, SESSION_COLUMNS)).where(sessions.c.id == session_id)
    row = connection.execute(statement).first()
    return None if row is None else session_from_row(row)


def _find_acting_session(connection: Connection, session_id: object) -> Session | None:
    row = connection.execute(SELECT_ACTING_SESSION.where(sessions.c.id == session_id)).first()
    return None if row is None else acting_session_from_row(row)


def _has_messaged(connection: Connection, sender: Session, recipient: Session) -> bool:
    c = agent_messages.c
    found = select(c.message_id).where(c.session_id == recipient.id, c.sender["session_id"].as_string() == sender.id)
    return connection.execute(found.limit(1)).first() is not None


def _read_lineage(connection: Connection, session: Session) -> list[Session]:
    lineage = [session]
    while (run_id := lineage[-1].parent_run_id) is not None:
        delegated = read_delegated(lineage[-1])
        creator = select(runs.c.session_id).where(runs.c.id == run_id).scalar_subquery()
        if (
            parent := _find_acting_session(connection, delegated["lead"] if delegated else creator)
        ) is None:  # Retention has deleted it.
            break
        lineage.append(parent)
    return lineage


def _read_line(connection: Connection, run_id: str | None) -> Iterator[Run]:
    for _ in range(MAX_TREE_DEPTH + 1):
        if run_id is None or not (found := load_runs(connection, runs.c.id == run_id)):
            return
        yield found[0]
        run_id = found[0].parent_run_id
