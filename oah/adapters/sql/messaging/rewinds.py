"""Move a session's waiting messages to the session that a rewind has created."""

from collections.abc import Collection, Sequence
from typing import Any

from sqlalchemy import literal_column, select, update

from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.messaging.agent_enqueue import DEFAULT_WAKE_INTERVAL, release_ended_claims
from oah.adapters.sql.messaging.agent_transitions import (
    adjust_unsettled_count,
    append_message_event,
    create_session_mailbox,
)
from oah.adapters.sql.messaging.wakes import HAS_OWN_RUN, reload_session, wake_if_due
from oah.adapters.sql.runs.runs import cancel_locked_runs, load_runs
from oah.adapters.sql.schema.messaging import agent_messages, mailboxes, messages
from oah.adapters.sql.schema.runs import QUEUED, runs
from oah.core.model.ids import RunId, SessionId
from oah.core.model.messaging.message import MessageState
from oah.core.model.runs.event import EventType
from oah.core.model.runs.run import RunKind, StopReason
from oah.core.model.sessions.session import Session
from oah.ports.store.types import AcceptedRun


def move_messages(
    transaction: Transaction, source: SessionId, target: Session, moved_runs: Collection[RunId], by: str
) -> AcceptedRun | None:
    """Move the queued messages of a locked, idle session in their order. Return the target's wake, if it needs one.

    A message of the mode `run` follows its run. The source's own wake is cancelled.
    """
    connection, c = transaction.connection, agent_messages.c
    wakes = load_runs(
        connection, runs.c.session_id == source, literal_column(QUEUED), runs.c.kind == RunKind.WAKE.value
    )
    cancel_locked_runs(transaction, wakes, by=by, reason=StopReason.CANCEL)
    release_ended_claims(transaction, source, event_numbers={})
    follows = ~HAS_OWN_RUN | c.run_id.is_(None) | c.run_id.in_(moved_runs)
    waiting = select(agent_messages).filter_by(session_id=source, state=MessageState.QUEUED.value).where(follows)
    rows = connection.execute(waiting.order_by(c.seq, c.message_id)).all()
    if not rows:
        return None
    _place_messages(transaction, rows, source, target)
    for row in connection.execute(select(agent_messages).filter_by(session_id=target.id).order_by(c.seq)).all():
        append_message_event(transaction, row, EventType.MESSAGE_QUEUED, event_numbers={}, moved_from=source)
    return wake_if_due(transaction, reload_session(transaction, target.id), pause=DEFAULT_WAKE_INTERVAL)[1]


def _place_messages(transaction: Transaction, rows: Sequence[Any], source: SessionId, target: Session) -> None:
    """Number the messages as a new mailbox would. A delayed one stays without a number."""
    connection = transaction.connection
    capacity = connection.scalar(select(mailboxes.c.max_messages).filter_by(session_id=source)) or 0
    mailbox_id = create_session_mailbox(transaction, target.workspace_id, target.id, capacity)
    last_seq = 0
    for row in rows:
        last_seq += row.seq is not None
        seq = None if row.seq is None else last_seq
        connection.execute(update(messages).filter_by(id=row.message_id).values(mailbox_id=mailbox_id, seq=seq))
        connection.execute(
            update(agent_messages).filter_by(message_id=row.message_id).values(session_id=target.id, seq=seq)
        )
    connection.execute(update(mailboxes).filter_by(id=mailbox_id).values(last_seq=last_seq))
    adjust_unsettled_count(transaction, source, -len(rows))
    adjust_unsettled_count(transaction, target.id, len(rows))
