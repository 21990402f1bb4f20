"""Decide whether a locked session needs a wake run, and create it in the caller's transaction.

A wake commits together with the message that triggers it. The session's `wake_run_id` identifies the wake that will
poll for messages at least once more. It is cleared in the transaction in which that poll finds nothing, so a later
message creates a new wake.
"""

import secrets
from collections.abc import Mapping
from dataclasses import replace
from datetime import timedelta
from typing import Any

from sqlalchemy import ColumnElement, Connection, and_, exists, func, insert, or_, select, update

from oah.adapters.sql.columns import MICROSECOND, age_us, now, now_plus_us
from oah.adapters.sql.db.rows import RUN_COLUMNS, SESSION_COLUMNS, run_from_row, session_from_row
from oah.adapters.sql.db.transaction import Transaction, pick_columns
from oah.adapters.sql.messaging.relations import COVERED_BY, HELD, NOT_HELD, has_stopped_waking
from oah.adapters.sql.messaging.rows import decode_sender
from oah.adapters.sql.messaging.wake_chains import record_wake
from oah.adapters.sql.runs.admission import Entry, admit
from oah.adapters.sql.schema.messaging import agent_messages
from oah.adapters.sql.schema.runs import CLASS_RANKS, run_attempts, runs, session_owners, sessions
from oah.adapters.sql.workspace_usage import find_responsible_actor
from oah.core.model.access import actor
from oah.core.model.ids import RunId, SessionId
from oah.core.model.messaging.message import MessageMode, MessageState
from oah.core.model.runs.event import EventType
from oah.core.model.runs.run import BY_HAND, ReadyClass, RunClass, RunKind, RunStatus
from oah.core.model.sessions.delegation import find_lead
from oah.core.model.sessions.session import Session, SessionState
from oah.core.policy.access.entrances import Origin
from oah.core.policy.messaging.wake import Decision, SkipWake, Wake, WakeSkipReason, WakeView, decide
from oah.ports.store.protocol import AcceptedRun

ACTIVE = (RunStatus.RUNNING.value, RunStatus.WAITING_TOOL.value)
LIVE = (RunStatus.QUEUED.value, *ACTIVE)

CLAIMED_BY_ACTIVE_ATTEMPT = exists().where(
    runs.c.id == agent_messages.c.run_id,
    runs.c.attempt == agent_messages.c.attempt,
    runs.c.status.in_(ACTIVE),
)
"""Matches messages claimed by an active attempt, which is responsible for their outcome."""
HAS_OWN_RUN = agent_messages.c.mode == MessageMode.RUN.value
"""Matches messages that were submitted as runs, and that no attempt therefore takes."""
NOT_EXPIRED = or_(agent_messages.c.expires_at.is_(None), agent_messages.c.expires_at > now())


def match_pending_messages(session_id: SessionId) -> tuple[ColumnElement[bool], ...]:
    """Build the conditions that match a session's unclaimed, deliverable messages."""
    c = agent_messages.c
    return (
        c.session_id == session_id,
        c.state == MessageState.QUEUED.value,
        c.seq.is_not(None),
        ~HAS_OWN_RUN,
        NOT_EXPIRED,
        ~CLAIMED_BY_ACTIVE_ATTEMPT,
    )


def reload_session(transaction: Transaction, session_id: SessionId) -> Session:
    """Reread a locked session, including this transaction's changes."""
    row = transaction.connection.execute(
        select(*pick_columns(sessions, SESSION_COLUMNS)).where(sessions.c.id == session_id)
    ).one()
    return session_from_row(row)


def evaluate_wake_policy(transaction: Transaction, session: Session, *, repeated: bool = False) -> Decision:
    """Apply the wake policy to a session, skipping the other queries if a wake is already in progress."""
    if session.state is SessionState.OPEN and session.wake_run_id is not None:
        live = select(runs.c.id).where(runs.c.id == session.wake_run_id, runs.c.status.in_(LIVE))
        if transaction.connection.execute(live).first() is not None:
            return SkipWake(WakeSkipReason.UNDER_WAY)
    if reads_messages_in_run(transaction, session):
        return SkipWake(WakeSkipReason.UNDER_WAY)
    _hold_messages(transaction.connection, session)
    return decide(replace(_read_policy_inputs(transaction, session), repeated=repeated))


def reads_messages_in_run(transaction: Transaction, session: Session) -> bool:
    """Return whether the session is a lead or a child with an unfinished run, which reads messages before it ends."""
    live = select(runs.c.id).where(runs.c.session_id == session.id, runs.c.status.in_(LIVE), ~runs.c.deferred)
    return find_lead(session) is not None and transaction.connection.execute(live.limit(1)).first() is not None


def _list_waking_senders(connection: Connection, session_id: SessionId) -> dict[str, dict[str, Any]]:
    """Return the senders of the messages that call for a wake, by message and oldest first."""
    c = agent_messages.c
    statement = select(c.message_id, c.sender).where(*match_pending_messages(session_id), NOT_HELD).order_by(c.seq)
    return {row.message_id: decode_sender(row.sender) for row in connection.execute(statement)}


def _hold_messages(connection: Connection, session: Session) -> None:
    covering = {name: each.get(COVERED_BY) for name, each in _list_waking_senders(connection, session.id).items()}
    stopped = {
        run_id for run_id in set(covering.values()) if run_id and has_stopped_waking(connection, run_id, session)
    }
    if held := [name for name, run_id in covering.items() if run_id in stopped]:
        connection.execute(update(agent_messages).where(agent_messages.c.message_id.in_(held)).values(reason=HELD))


def _read_policy_inputs(transaction: Transaction, session: Session) -> WakeView:
    connection = transaction.connection
    in_session = runs.c.session_id == session.id

    def there(*where: ColumnElement[bool]) -> bool:
        return connection.execute(select(runs.c.id).where(in_session, *where).limit(1)).first() is not None

    owner = select(session_owners.c.session_id).where(session_owners.c.session_id == session.id)
    age_query = select(age_us(sessions.c.wake_after)).where(sessions.c.id == session.id)
    age = connection.execute(age_query).scalar_one_or_none()
    count = select(func.count()).select_from(agent_messages).where(*match_pending_messages(session.id))
    if session.state is SessionState.OPEN:
        count = count.where(NOT_HELD)
    return WakeView(
        waiting=connection.execute(count).scalar_one(),
        mode=session.wake,
        is_open=session.state is SessionState.OPEN,
        run_next=there(runs.c.status == RunStatus.QUEUED.value, ~runs.c.deferred),
        alive=connection.execute(owner).first() is not None,
        had_turns=has_completed_turn(connection, session.id),
        resumable=session.session_ref is not None,
        stopped=session.wake_stopped,
        pause_left=timedelta(microseconds=max(-int(age or 0), 0)),
    )


HAS_COMPLETED_TURN = exists().where(
    runs.c.session_id == sessions.c.id,
    runs.c.status == RunStatus.COMPLETED.value,
    run_attempts.c.run_id == runs.c.id,
    run_attempts.c.attempt == runs.c.attempt,
    run_attempts.c.agent != "",
)
"""Matches sessions in which an agent has completed a turn."""


def has_completed_turn(connection: Connection, session_id: SessionId) -> bool:
    """Return whether an agent has completed a turn in the session, so that it has context to lose."""
    found = select(sessions.c.id).where(sessions.c.id == session_id, HAS_COMPLETED_TURN)
    return connection.execute(found).first() is not None


def wake_if_due(
    transaction: Transaction,
    session: Session,
    *,
    pause: timedelta,
    run_class: RunClass = RunClass.INTERACTIVE,
    repeated: bool = False,
) -> tuple[Decision, AcceptedRun | None]:
    """Create a wake if the policy calls for one, and return the decision with the new run."""
    decision = evaluate_wake_policy(transaction, session, repeated=repeated)
    if not isinstance(decision, Wake):
        return decision, None
    return decision, create_wake_run(transaction, session, after=decision.after, pause=pause, run_class=run_class)


def create_wake_run(
    transaction: Transaction,
    session: Session,
    *,
    after: timedelta,
    pause: timedelta,
    run_class: RunClass = RunClass.INTERACTIVE,
    by: str | None = None,
) -> AcceptedRun:
    """Queue a wake run, which starts a session's agent so that it reads its new messages.

    The run can start once `after` has passed. The session's next wake must wait for a further `pause`.
    The run has no input and no retries; the wake policy decides when to try again. If several messages share the
    wake, the oldest decides which run covers it, and for whom it counts. `by` has asked for a manual wake.
    """
    senders = _list_waking_senders(transaction.connection, session.id) if by is None else {}
    cause = next(iter(senders.values()), {})
    entry = Entry(session.workspace_id, session.id, by or _choose_actor(transaction, cause))
    admit(transaction.hot, Origin.WAKE if by is None else Origin.MANUAL_WAKE, [entry])
    connection, deferred, parent = transaction.connection, after > timedelta(0), cause.get(COVERED_BY)
    record_wake(connection, session.id, cause.get("run_id"))
    run_id = new_id("run")
    metadata = {} if by is None else {BY_HAND: by}
    values = {
        "id": run_id,
        "session_id": session.id,
        "workspace_id": session.workspace_id,
        "position": transaction.allocate_positions([session.id])[0],
        "class": run_class.value,
        "class_rank": CLASS_RANKS[run_class],
        "input": "",
        "metadata": metadata,
        "status": RunStatus.QUEUED.value,
        "deferred": deferred,
        "due_at": now_plus_us(after // MICROSECOND) if deferred else None,
        "max_retries": 0,
        "kind": RunKind.WAKE.value,
        "parent_run_id": parent,
        "actor": entry.by,
    }
    if parent is not None:
        recovery = select(runs.c.recovery_strategy, runs.c.recovery_max_attempts).where(runs.c.id == parent)
        values.update(connection.execute(recovery).mappings().first() or {})
    connection.execute(insert(runs).values(**values, created_at=now(), queued_at=now()))
    transaction.adjust_queued_count(session.id, session.workspace_id, 1)
    data = {"class": run_class.value, "kind": RunKind.WAKE.value, "position": values["position"], **metadata}
    number = transaction.append_event(session.id, EventType.RUN_QUEUED, run_id=RunId(run_id), data=data)
    next_wake = now_plus_us((after + pause) // MICROSECOND)
    connection.execute(update(sessions).filter_by(id=session.id).values(wake_run_id=run_id, wake_after=next_wake))
    row = connection.execute(select(*pick_columns(runs, RUN_COLUMNS)).where(runs.c.id == run_id)).one()
    return AcceptedRun(
        run_from_row(row), session.lane, ReadyClass(run_class.value), after if deferred else None, number
    )


def _choose_actor(transaction: Transaction, sender: Mapping[str, Any]) -> str:
    """Return the actor of a wake for this sender's message. An agent's message counts for the actor of its run."""
    if covering := sender.get(COVERED_BY):
        return actor.of_run(covering)
    by = None if "notice_for" in sender else sender.get("by")
    if (run_id := actor.find_run(by)) is not None:
        by = find_responsible_actor(transaction.hot, run_id)
    return by or actor.MESSAGES


def new_id(kind: str) -> str:
    """Generate a random ID with the given prefix."""
    return f"{kind}_{secrets.token_hex(13)}"


def match_ended_wakes() -> ColumnElement[bool]:
    """Build a condition for sessions whose wake run ended without its final poll."""
    return and_(
        sessions.c.wake_run_id.is_not(None),
        ~exists().where(runs.c.id == sessions.c.wake_run_id, runs.c.status.in_(LIVE)),
    )
