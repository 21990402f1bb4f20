"""Expire agent messages and repair deliveries interrupted by failures.

The sweep handles messages whose run has ended, failed wakes and missing wakes. Candidate sessions are found by index
and rechecked under their locks, so concurrent leaders have the same effect as one.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from functools import lru_cache
from typing import Any

from sqlalchemy import Connection, Select, and_, exists, func, or_, select, text, update

from oah.adapters.sql.columns import MICROSECOND, age_us, now, now_plus_us
from oah.adapters.sql.db.decoding import skip_unreadable
from oah.adapters.sql.db.transaction import Repository, Transaction
from oah.adapters.sql.messaging.agent_delivery import find_sender_sessions, message_columns
from oah.adapters.sql.messaging.agent_enqueue import (
    CLAIMED_BY_ENDED_ATTEMPT,
    release_ended_claims,
    wake_or_fail_pending,
)
from oah.adapters.sql.messaging.agent_transitions import (
    EventNumbers,
    append_message_event,
    fail_message,
    transition_message,
)
from oah.adapters.sql.messaging.relations import NOT_HELD
from oah.adapters.sql.messaging.run_messages import mirror_run
from oah.adapters.sql.messaging.wakes import (
    ACTIVE,
    CLAIMED_BY_ACTIVE_ATTEMPT,
    HAS_COMPLETED_TURN,
    HAS_OWN_RUN,
    LIVE,
    NOT_EXPIRED,
    match_ended_wakes,
    reload_session,
)
from oah.adapters.sql.schema.messaging import UNSETTLED as OPEN
from oah.adapters.sql.schema.messaging import agent_messages
from oah.adapters.sql.schema.runs import HAS_PENDING_MAIL, runs, session_owners, sessions
from oah.core.model.ids import SessionId
from oah.core.model.messaging.message import MessageState, WakeMode
from oah.core.model.runs.event import EventType
from oah.core.model.runs.run import RunStatus
from oah.core.model.sessions.session import SessionState
from oah.core.policy.messaging.wake import WakeRules, should_disable_wakes
from oah.ports.store.messaging.agent_messages import AgentMessageSweepResult, OverdueMessages
from oah.ports.store.protocol import AcceptedRun

WITH_MAIL = text(f"({HAS_PENDING_MAIL})")
"""Matches the sessions that have pending messages.

It must equal the partial index's predicate exactly, or SQLite will not use the index.
"""
QUEUED, DELIVERED = MessageState.QUEUED.value, MessageState.DELIVERED.value
UNSETTLED = message_columns.state.in_([QUEUED, DELIVERED])
OVERDUE_REPORTED = "overdue"
"""Value of `reason` on a queued message whose overdue event has been written."""
_RUN_STARTED_OR_ENDED = exists().where(
    runs.c.id == message_columns.run_id, or_(runs.c.attempt > 0, runs.c.status.not_in(LIVE))
)


@dataclass(slots=True)
class _SweepTotals:
    """Running totals of one sweep."""

    event_numbers: EventNumbers = field(default_factory=dict)
    wakes: list[AcceptedRun] = field(default_factory=list)
    stopped: list[SessionId] = field(default_factory=list)
    expired: int = 0
    dead: int = 0
    returned: int = 0
    acked: int = 0


class MessageRecoveryRepository(Repository):
    """Recovery operations for agent messages, called by the leader.

    Implements `MessageRecoveryStore`, which documents the methods.
    """

    def sweep_messages(self, rules: WakeRules, *, limit: int = 500) -> AgentMessageSweepResult:
        # Each affected session has its own transaction.
        with self._database.read() as connection:
            found = _find_sessions_to_sweep(connection, limit)
        totals = _SweepTotals()
        for session_id in found:
            with self._database.read() as connection:
                senders = find_sender_sessions(connection, [session_id])
            with skip_unreadable(), self._transaction({session_id, *senders}) as transaction:
                if session_id in transaction.sessions:
                    _sweep_session(transaction, session_id, rules, totals)
        return AgentMessageSweepResult(
            expired=totals.expired,
            dead=totals.dead,
            returned=totals.returned,
            acked=totals.acked,
            wakes=tuple(totals.wakes),
            stopped=tuple(totals.stopped),
            event_numbers=tuple(sorted(totals.event_numbers.items())),
        )

    def flag_overdue_messages(self, *, longer_than: timedelta, limit: int = 100) -> list[OverdueMessages]:
        # Only open, unheld sessions with no active run count, and their agent must be alive or allowed to wake.
        cutoff = now_plus_us(-(longer_than // MICROSECOND))
        statement = select_overdue_sessions(longer_than, stopped=False).limit(limit)
        with self._database.read() as connection:
            found = connection.execute(statement).all()
        for row in found:
            self._report_overdue(SessionId(row.session_id), cutoff)
        return [OverdueMessages(SessionId(row.session_id), timedelta(microseconds=row.age), row.many) for row in found]

    def _report_overdue(self, session_id: SessionId, old: Any) -> None:
        conditions = (
            message_columns.session_id == session_id,
            message_columns.state == QUEUED,
            message_columns.created_at < old,
            NOT_HELD,
            message_columns.seq.is_not(None),
        )
        unreported = or_(message_columns.reason.is_(None), message_columns.reason != OVERDUE_REPORTED)
        with self._transaction([session_id]) as transaction:
            for row in transaction.connection.execute(select(agent_messages).where(*conditions, unreported)).all():
                append_message_event(transaction, row, EventType.MESSAGE_OVERDUE, event_numbers={})
                transaction.connection.execute(
                    update(agent_messages)
                    .where(message_columns.message_id == row.message_id)
                    .values(reason=OVERDUE_REPORTED)
                )


_EAGER = and_(sessions.c.wake == WakeMode.EAGER.value, sessions.c.wake_stopped.is_(None))


def select_overdue_sessions(longer_than: timedelta, *, stopped: bool) -> Select[*tuple[Any, ...]]:
    """Build a query for idle, unheld sessions with deliverable messages older than `longer_than`.

    Set `stopped` to include sessions whose wakes were disabled after repeated failures.
    """
    cutoff = now_plus_us(-(longer_than // MICROSECOND))
    owned = exists().where(session_owners.c.session_id == sessions.c.id)
    active = exists().where(runs.c.session_id == sessions.c.id, runs.c.status.in_(ACTIVE))
    eager = sessions.c.wake == WakeMode.EAGER.value if stopped else _EAGER
    ready = (
        WITH_MAIL,
        sessions.c.state == SessionState.OPEN.value,
        sessions.c.held == 0,
        sessions.c.unsettled > 0,
        ~active,
        or_(owned, sessions.c.wake_run_id.is_not(None), eager),
    )
    late = (
        message_columns.session_id == sessions.c.id,
        message_columns.state == QUEUED,
        message_columns.seq.is_not(None),
        NOT_EXPIRED,
        message_columns.created_at < cutoff,
        NOT_HELD,
    )
    age = func.max(age_us(message_columns.created_at)).label("age")
    return (
        select(sessions.c.id.label("session_id"), age, func.count().label("many"))
        .join(agent_messages, and_(*late))
        .where(*ready, ~HAS_OWN_RUN)
        .group_by(sessions.c.id)
        .order_by(age.desc())
    )


def _find_sessions_to_sweep(connection: Connection, limit: int) -> list[SessionId]:
    found = {*connection.execute(statement).scalars() for statement in _build_sweep_queries(limit)}
    return [SessionId(each) for each in sorted(found)[:limit]]


@lru_cache(maxsize=1)
def _build_sweep_queries(limit: int) -> list[Select[Any]]:
    """Build queries on small indexes for the sessions that need recovery. Building takes longer than running them."""
    by_message = select(message_columns.session_id).where(text(OPEN))
    has_pending = exists().where(
        message_columns.session_id == sessions.c.id,
        message_columns.state == QUEUED,
        message_columns.seq.is_not(None),
        ~HAS_OWN_RUN,
        ~CLAIMED_BY_ACTIVE_ATTEMPT,
    )
    owned = exists().where(session_owners.c.session_id == sessions.c.id)
    eligible = exists().where(
        runs.c.session_id == sessions.c.id, runs.c.status == RunStatus.QUEUED.value, ~runs.c.deferred
    )
    lost = and_(sessions.c.session_ref.is_(None), ~owned, HAS_COMPLETED_TURN)
    statements = (
        by_message.where(
            message_columns.expires_at <= now(),
            ~CLAIMED_BY_ACTIVE_ATTEMPT,
            ~HAS_OWN_RUN,
        ),
        by_message.where(CLAIMED_BY_ENDED_ATTEMPT, ~HAS_OWN_RUN),
        by_message.where(
            HAS_OWN_RUN,
            message_columns.run_id.is_not(None),
            _RUN_STARTED_OR_ENDED,
            _RUN_STATE_CHANGED,
        ),
        select(sessions.c.id).where(
            WITH_MAIL, sessions.c.unsettled > 0, sessions.c.state != SessionState.OPEN.value, has_pending
        ),
        select(sessions.c.id).where(WITH_MAIL, match_ended_wakes()),
        by_message.where(message_columns.state == QUEUED, _SENDER_VOIDED, ~CLAIMED_BY_ACTIVE_ATTEMPT),
        select(sessions.c.id).where(
            WITH_MAIL,
            sessions.c.unsettled > 0,
            sessions.c.wake_run_id.is_(None),
            or_(and_(~eligible, or_(owned, _EAGER)), lost),
            has_pending.where(NOT_HELD),
        ),
    )
    return [each.distinct().limit(limit) for each in statements]


_SENDER_VOIDED = exists().where(runs.c.id == message_columns.sender["run_id"].as_string(), runs.c.voided)
"""Matches messages whose sending run was rolled back."""
_RUN_STATE_CHANGED = or_(
    and_(message_columns.state == QUEUED, exists().where(runs.c.id == message_columns.run_id, runs.c.attempt > 0)),
    ~exists().where(runs.c.id == message_columns.run_id, runs.c.status.in_(LIVE)),
)
"""Matches run-mode messages whose run has since started or ended."""


def _sweep_session(transaction: Transaction, session_id: SessionId, rules: WakeRules, done: _SweepTotals) -> None:
    connection = transaction.connection
    unsettled = (
        select(agent_messages).where(message_columns.session_id == session_id, UNSETTLED).order_by(message_columns.seq)
    )
    for row in connection.execute(unsettled.where(HAS_OWN_RUN, message_columns.run_id.is_not(None))).all():
        state = mirror_run(transaction, row, done.event_numbers)
        done.acked += state is MessageState.ACKED
        done.expired += state is MessageState.EXPIRED
        done.dead += state is MessageState.DEAD
    done.returned += release_ended_claims(transaction, session_id, event_numbers=done.event_numbers)
    late = unsettled.where(
        message_columns.expires_at <= now(),
        message_columns.state == QUEUED,
        ~HAS_OWN_RUN,
        ~CLAIMED_BY_ACTIVE_ATTEMPT,
    )
    for row in connection.execute(late).all():
        fail_message(transaction, row, "expired", event_numbers=done.event_numbers)
        done.expired += 1
    for row in connection.execute(
        unsettled.where(message_columns.state == QUEUED, _SENDER_VOIDED, ~CLAIMED_BY_ACTIVE_ATTEMPT)
    ).all():
        transition_message(
            transaction, row, MessageState.DEAD, event_numbers=done.event_numbers, reason="sender_rolled_back"
        )
        done.dead += 1
    _clear_ended_wake(transaction, session_id, rules, done)
    session = reload_session(transaction, session_id)
    before = session.unsettled
    accepted = wake_or_fail_pending(transaction, session, done.event_numbers, pause=rules.pause, repeated=True)
    done.dead += before - reload_session(transaction, session_id).unsettled
    if accepted is not None:
        done.wakes.append(accepted)


def _clear_ended_wake(transaction: Transaction, session_id: SessionId, rules: WakeRules, done: _SweepTotals) -> None:
    """Remove a session's reference to its message-delivery run, if that run ended without removing it.

    Only failures and timeouts count toward the failure limit; cancellations do not.
    """
    session = reload_session(transaction, session_id)
    if session.wake_run_id is None:
        return
    run = transaction.connection.execute(
        select(runs.c.status, runs.c.error_code).where(runs.c.id == session.wake_run_id)
    ).first()
    if run is not None and run.status in LIVE:
        return
    failed = run is not None and run.status in (RunStatus.FAILED.value, RunStatus.TIMED_OUT.value)
    failures = session.wake_failures + failed
    values: dict[str, Any] = {"wake_run_id": None, "wake_failures": failures}
    if failed and session.wake_stopped is None and should_disable_wakes(failures, rules):
        assert run is not None  # implied by `failed`
        values["wake_stopped"] = (
            f"{failures} consecutive attempts to wake the agent failed, the last with {run.error_code or run.status}"
        )
        data = {"failures": failures, "code": run.error_code, "run_id": session.wake_run_id}
        number = transaction.append_event(session_id, EventType.WAKE_STOPPED, data=data)
        done.event_numbers[session_id] = max(number, done.event_numbers.get(session_id, 0))
        done.stopped.append(session_id)
    transaction.connection.execute(update(sessions).where(sessions.c.id == session_id).values(**values))


__all__: Sequence[str] = ("MessageRecoveryRepository",)
