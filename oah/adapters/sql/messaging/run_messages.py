"""Submit the run of a message whose mode is `run`. From then on, the message only mirrors that run's state.

A delay and a TTL belong to the run. A delayed message gets its sequence number when its run starts or ends. It has no
due time of its own.
"""

from datetime import timedelta
from typing import Any

from sqlalchemy import select, update

from oah.adapters.sql.db.rows import SESSION_COLUMNS
from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.messaging.agent_transitions import EventNumbers, fail_message, transition_message
from oah.adapters.sql.messaging.rows import decode_sender
from oah.adapters.sql.messaging.wakes import LIVE, new_id
from oah.adapters.sql.runs.submit import submit_in_transaction
from oah.adapters.sql.schema.messaging import agent_messages, mailboxes, messages
from oah.adapters.sql.schema.runs import runs
from oah.core.model.access import actor
from oah.core.model.ids import RunId
from oah.core.model.messaging.message import MessageState
from oah.core.model.runs.run import RunKind
from oah.core.policy.access.entrances import Origin
from oah.errors import RequestError
from oah.ports.store.types import AcceptedRun, NewRun, SubmitLimits

_WORKSPACE = SESSION_COLUMNS.index("workspace_id")


def submit_message(
    transaction: Transaction,
    row: Any,
    text: str,
    origin: Origin,
    limits: SubmitLimits,
    *,
    delay: timedelta | None = None,
    ttl: timedelta | None = None,
) -> AcceptedRun:
    """Submit a message's text as a run of its locked session. Raises the `RequestError` that refuses the run."""
    workspaces = sorted({session[_WORKSPACE] for session in transaction.sessions.values()})
    if len(workspaces) > 1:  # One submit after another would lock these rows out of order.
        transaction.hot.lock_rates(workspaces)
        transaction.lock_counts(workspaces)
    metadata = {"message_id": row.message_id}
    new = NewRun(
        id=RunId(new_id("run")),
        workspace_id=row.workspace_id,
        session_id=row.session_id,
        input=text,
        delay=delay,
        start_timeout=None if ttl is None else ttl - (delay or timedelta(0)),
        metadata=metadata,
        by=decode_sender(row.sender).get("by") or actor.MESSAGES,
    )
    event_data = {"kind": RunKind.PROMPT.value, **metadata}
    accepted = submit_in_transaction(transaction.hot, new, limits, origin=origin, event_data=event_data)
    if isinstance(accepted, RequestError):
        raise accepted
    transaction.connection.execute(update(agent_messages).filter_by(message_id=row.message_id).values(run_id=new.id))
    return accepted


def mirror_run(transaction: Transaction, row: Any, event_numbers: EventNumbers) -> MessageState:
    """Update a message of a locked session to match its run, and return the message's state."""
    statement = select(runs.c.status, runs.c.attempt, runs.c.error_code).filter_by(id=row.run_id)
    status, attempt, code = transaction.connection.execute(statement).first() or (None, 0, None)
    if status in LIVE and not attempt:
        return MessageState.QUEUED
    if row.seq is None:
        row = _assign_number(transaction, row)
    is_expired = code == "start_timeout"
    if row.state == MessageState.QUEUED and attempt and not is_expired:
        details = {"attempt": attempt, "outcome": "confirmed"}
        transition_message(transaction, row, MessageState.DELIVERED, event_numbers=event_numbers, **details)
        row = _reload(transaction, row)
    if status in LIVE:
        return MessageState.DELIVERED
    if row.state == MessageState.DELIVERED:
        details = {"by": "run", "run_status": status}
        transition_message(transaction, row, MessageState.ACKED, event_numbers=event_numbers, **details)
        return MessageState.ACKED
    fail_message(transaction, row, "expired" if is_expired else "run_not_started", event_numbers=event_numbers)
    return MessageState.EXPIRED if is_expired else MessageState.DEAD


def _assign_number(transaction: Transaction, row: Any) -> Any:
    connection = transaction.connection
    take = update(mailboxes).filter_by(session_id=row.session_id).values(last_seq=mailboxes.c.last_seq + 1)
    seq = connection.scalar(take.returning(mailboxes.c.last_seq))
    connection.execute(update(messages).filter_by(id=row.message_id).values(seq=seq))
    connection.execute(update(agent_messages).filter_by(message_id=row.message_id).values(seq=seq))
    return _reload(transaction, row)


def _reload(transaction: Transaction, row: Any) -> Any:
    return transaction.connection.execute(select(agent_messages).filter_by(message_id=row.message_id)).one()
