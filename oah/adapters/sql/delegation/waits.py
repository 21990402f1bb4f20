"""Let a lead or a child wait for messages without its slot, and deliver them as the wait's result.

A run can end in many ways, so its end sends nothing. Instead, a lead's wait turns each unreported end and each dead
letter into a notice. Delivered messages are acknowledged when their attempt ends, and repeated if it is lost.
"""

from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from sqlalchemy import ColumnElement, Connection, exists, func, insert, literal, select, text, update

from oah.adapters.sql.columns import MICROSECOND, age_us, now
from oah.adapters.sql.db.transaction import Repository, Transaction
from oah.adapters.sql.delegation.children import require_fenced_run, take_results
from oah.adapters.sql.delegation.queries import (
    IS_UNDELIVERED,
    MAY_BE_UNREAD,
    is_child_of,
    list_unreported_runs,
    select_children,
)
from oah.adapters.sql.messaging.agent_delivery import agent_message_from_row
from oah.adapters.sql.messaging.agent_enqueue import WAIT_DELIVERY, release_ended_claims
from oah.adapters.sql.messaging.agent_transitions import (
    NOTICE_SENDER,
    REASONS,
    create_session_mailbox,
    insert_agent_message,
    transition_message,
)
from oah.adapters.sql.messaging.relations import COVERED_BY, HELD, find_session, match_readable, select_message_counts
from oah.adapters.sql.messaging.rows import decode_sender
from oah.adapters.sql.messaging.wakes import LIVE, new_id, reload_session
from oah.adapters.sql.runs.runs import load_runs
from oah.adapters.sql.runs.steps import answer_child_wait, begin_wait
from oah.adapters.sql.schema.delegation import delegations
from oah.adapters.sql.schema.messaging import agent_messages, mailboxes, messages
from oah.adapters.sql.schema.runs import ELIGIBLE, QUEUED, run_steps, runs, sessions
from oah.core.model.ids import RunId, SessionId
from oah.core.model.messaging.delivery import InjectionOutcome
from oah.core.model.messaging.message import AgentMessage, MessageMode, MessageState
from oah.core.model.runs.run import Run, RunStatus
from oah.core.model.runs.step import MESSAGE_WAIT
from oah.core.model.sessions.delegation import MAX_MESSAGES, SYSTEM, ChildState, read_delegated
from oah.core.model.sessions.session import Session
from oah.core.policy.delegation.waits import News, NothingToAwait, TimeIsUp, WaitEnd, end_leads_wait
from oah.ports.store.delegation import Pending
from oah.ports.store.types import RunFence

_mail = agent_messages.c
_NOTICE_PREFIX = "msg_of_"
_HOLD_PREFIX = "held_"
_CALL = "call"
"""In the step of a wait with a limit, this identifies the call that began it."""
_MAILBOX_CAPACITY = 256
_BATCH_BYTES = 20_000
"""The size at which a result of `wait` takes no further message, because agent programs cut long tool results."""


class MessageWaitRepository(Repository):
    """Lets a delegating session or its child wait for messages. Implements `MessageWaitStore`."""

    def poll(
        self, fence: RunFence, call: str, *, after_turn: bool = False, limit: timedelta | None = None
    ) -> WaitEnd | Pending:
        """See `MessageWaitStore`. A poll that finds no reason to end an existing wait opens no write transaction."""
        unread = (_mail.session_id == fence.session_id) & (IS_UNDELIVERED if after_turn else MAY_BE_UNREAD)
        with self._database.read() as connection:
            unread &= match_readable(self._database.statements(connection), fence.session_id)
            status = connection.scalar(select(runs.c.status).filter_by(id=fence.run_id, attempt=fence.attempt))
            session = find_session(connection, fence.session_id) if status == RunStatus.WAITING_TOOL else None
            is_overdue = limit is not None and _has_waited(connection, fence, call, limit)
            if session and not (
                is_overdue
                or _find_end(connection, session, after_turn=after_turn)
                or _has_news(connection, session, unread)
            ):
                return Pending()
        with self._transaction([fence.session_id]) as transaction:
            run = require_fenced_run(transaction, fence)
            if run.status is RunStatus.WAITING_TOOL:
                answer_child_wait(transaction, run, by=NOTICE_SENDER)
                return Pending(run.worker_id)
            session = reload_session(transaction, fence.session_id)
            # The end is read first. A child that finishes in between then counts as working, or as news.
            end = _find_end(transaction.connection, session, after_turn=after_turn)
            if delivered := _deliver(transaction, session, fence, f"{WAIT_DELIVERY}{call}", unread):
                return News(delivered)
            if end is not None or is_overdue:
                return end or TimeIsUp()
            data = {"children": True, MESSAGE_WAIT: True, **({} if limit is None else {_CALL: call})}
            begin_wait(transaction, run, "other agents", data, by=NOTICE_SENDER)
            return Pending(run.worker_id)

    def list_unexplained(self, lead: SessionId) -> dict[str, Run]:
        """See `MessageWaitStore`."""
        workspace_id = select(sessions.c.workspace_id).filter_by(id=lead).scalar_subquery()
        has_notice = exists().where(_mail.message_id == literal(_NOTICE_PREFIX + _HOLD_PREFIX) + runs.c.id)
        queued = (
            select(delegations.c.name, runs.c.id, has_notice.label("has_notice"))
            .join(runs, runs.c.session_id == delegations.c.session_id)
            .where(delegations.c.lead == lead, delegations.c.workspace_id == workspace_id, text(QUEUED))
        )
        with self._database.read() as connection:
            first = {row.name: row for row in connection.execute(queued.order_by(runs.c.position.desc()))}
            names = {row.id: name for name, row in first.items() if not row.has_notice}
            return {names[run.id]: run for run in load_runs(connection, runs.c.id.in_(names))} if names else {}

    def report_hold(self, fence: RunFence, run_id: RunId, description: str) -> None:
        """See `MessageWaitStore`."""
        key = _HOLD_PREFIX + run_id
        with self._transaction([fence.session_id]) as transaction:
            require_fenced_run(transaction, fence)
            if not transaction.connection.scalar(select(exists().where(_mail.message_id == _NOTICE_PREFIX + key))):
                _add_notice(transaction, reload_session(transaction, fence.session_id), key, description)

    def has_loop(self, lead: Session, run_id: RunId) -> bool:
        """See `MessageWaitStore`."""
        with self._database.read() as connection:
            children = connection.scalars(
                select(delegations.c.session_id).where(is_child_of(lead.workspace_id, lead.id))
            )
            counts = select_message_counts([lead.id, *children], run_id)
            return connection.execute(counts.having(func.count() >= MAX_MESSAGES)).first() is not None


def _find_end(connection: Connection, session: Session, *, after_turn: bool) -> WaitEnd | None:
    delegated = read_delegated(session)
    if delegated is None:
        rows = connection.execute(select_children(session.workspace_id, session.id))
        return end_leads_wait({row.name: ChildState(row.activity) for row in rows})
    has_next_task = exists().where(runs.c.session_id == session.id, text(ELIGIBLE))
    has_lead = exists().where(runs.c.session_id == delegated["lead"], runs.c.status.in_(LIVE))
    return NothingToAwait() if after_turn or connection.scalar(select(has_next_task | ~has_lead)) else None


def _has_waited(connection: Connection, fence: RunFence, call: str, limit: timedelta) -> bool:
    steps = select(run_steps.c.number).filter_by(run_id=fence.run_id, attempt=fence.attempt)
    old = steps.where(run_steps.c.data[_CALL].as_string() == call, age_us(run_steps.c.at) >= limit // MICROSECOND)
    return connection.execute(old.limit(1)).first() is not None


def _has_news(connection: Connection, session: Session, unread: ColumnElement[bool]) -> bool:
    return bool(
        connection.execute(select(_mail.message_id).where(unread).limit(1)).first()
        or list_unreported_runs(connection, session.workspace_id, session.id)
        or _list_dead_letters(connection, session)
    )


def _list_dead_letters(connection: Connection, lead: Session) -> Sequence[Any]:
    """Return the dead or expired messages to a lead's children of which the lead has not been notified.

    A message is included only while the run that is responsible for it (`sender.covered_by`) is unfinished.
    """
    notice = agent_messages.alias("notice")
    rows = select(delegations.c.name, agent_messages).join(agent_messages, _mail.session_id == delegations.c.session_id)
    failed = rows.where(
        is_child_of(lead.workspace_id, lead.id),
        _mail.state.in_((MessageState.DEAD.value, MessageState.EXPIRED.value)),
        exists().where(runs.c.id == _mail.sender[COVERED_BY].as_string(), runs.c.status.in_(LIVE)),
        ~exists().where(notice.c.message_id == literal(_NOTICE_PREFIX) + _mail.message_id),
    )
    return connection.execute(failed).all()


def _deliver(
    transaction: Transaction, session: Session, fence: RunFence, delivery: str, unread: ColumnElement[bool]
) -> tuple[AgentMessage, ...]:
    connection = transaction.connection
    rows = select(agent_messages, messages.c.payload, messages.c.headers, messages.c.priority)
    rows = rows.join(messages, messages.c.id == _mail.message_id).order_by(_mail.seq)
    of_call = rows.where(_mail.session_id == session.id, _mail.delivery_id == literal(delivery) + _mail.message_id)
    if connection.execute(of_call).first() is None:
        release_ended_claims(transaction, session.id, event_numbers={})
        _add_notices(transaction, session, fence.run_id)
        room = _BATCH_BYTES
        for row in connection.execute(rows.where(unread)).all():
            if room > 0:
                _claim(transaction, row, fence, delivery + row.message_id)
                room -= len(row.payload)
    return tuple(agent_message_from_row(row, row) for row in connection.execute(of_call))


def _claim(transaction: Transaction, row: Any, fence: RunFence, delivery_id: str) -> None:
    may_be_known = bool(row.redelivered) or row.run_id is not None
    values = {"delivery_id": delivery_id, "attempts": row.attempts + 1, "redelivered": may_be_known}
    transaction.connection.execute(update(agent_messages).filter_by(message_id=row.message_id).values(**values))
    if row.state == MessageState.QUEUED:
        claim = {"run_id": fence.run_id, "attempt": fence.attempt, "outcome": InjectionOutcome.CONFIRMED.value}
        transition_message(transaction, row, MessageState.DELIVERED, event_numbers={}, **claim)


def _add_notices(transaction: Transaction, lead: Session, reader: RunId) -> None:
    for key, description in take_results(transaction, lead.workspace_id, lead.id, reader):
        _add_notice(transaction, lead, key, description)
    for row in _list_dead_letters(transaction.connection, lead):
        sender = decode_sender(row.sender).get("name", "another agent")
        reason = REASONS.get(row.reason, row.reason)
        _add_notice(transaction, lead, row.message_id, f"A message from {sender} did not reach {row.name}: {reason}.")


def _add_notice(transaction: Transaction, lead: Session, key: str, description: str) -> None:
    """Queue a notice, even in a full mailbox. It is held, so that it never starts a lead whose run has ended."""
    connection = transaction.connection
    message_id = _NOTICE_PREFIX + key
    mailbox_id = create_session_mailbox(transaction, lead.workspace_id, lead.id, _MAILBOX_CAPACITY)
    numbered = update(mailboxes).filter_by(id=mailbox_id).values(last_seq=mailboxes.c.last_seq + 1)
    seq = connection.execute(numbered.returning(mailboxes.c.last_seq)).scalar_one()
    content = {"payload": description.encode(errors="replace"), "headers": b"", "sender": NOTICE_SENDER}
    connection.execute(insert(messages).values(id=message_id, mailbox_id=mailbox_id, seq=seq, sent_at=now(), **content))
    delivery = {
        "message_id": message_id,
        "workspace_id": lead.workspace_id,
        "session_id": lead.id,
        "seq": seq,
        "mode": MessageMode.WAIT.value,
        "delivery_id": new_id("dlv"),
        "sender": {"by": NOTICE_SENDER, "name": SYSTEM, "notice_for": key},
        "reason": HELD,
    }
    insert_agent_message(transaction, delivery)
