"""Read the states and the unreported results of a lead's children."""

from collections.abc import Sequence
from typing import Any

from sqlalchemy import ColumnElement, Connection, Select, and_, case, exists, or_, select, text

from oah.adapters.sql.messaging.relations import NOT_HELD
from oah.adapters.sql.messaging.wakes import CLAIMED_BY_ACTIVE_ATTEMPT, LIVE, NOT_EXPIRED
from oah.adapters.sql.runs.children import has_open_wait
from oah.adapters.sql.schema.delegation import delegations, reported_runs
from oah.adapters.sql.schema.messaging import agent_messages
from oah.adapters.sql.schema.runs import ACTIVE, QUEUED, run_steps, runs, sessions
from oah.core.model.messaging.message import MessageMode, MessageState
from oah.core.model.runs.step import MESSAGE_WAIT
from oah.core.model.sessions.delegation import TAG_MARK, ChildState

_mail = agent_messages.c
IS_UNDELIVERED = and_(
    _mail.state == MessageState.QUEUED.value,
    _mail.seq.is_not(None),
    _mail.mode != MessageMode.RUN.value,
    NOT_EXPIRED,
    or_(_mail.attempts == 0, ~CLAIMED_BY_ACTIVE_ATTEMPT),
)
"""Matches the queued messages that an agent has not received.

This includes a message that is being steered into a turn and has no result yet, because steering does not increment
`attempts`.
"""
MAY_BE_UNREAD = or_(
    IS_UNDELIVERED,
    and_(
        _mail.state == MessageState.DELIVERED.value,
        _mail.mode == MessageMode.STEER.value,
        _mail.attempts == 0,
        CLAIMED_BY_ACTIVE_ATTEMPT,
    ),
)
"""Matches the undelivered messages, and those that were steered into the active turn.

A program shows steered text only after its current tool call. If that call is `wait`, the text must end it.
"""


def is_child_of(workspace_id: str, lead: str) -> ColumnElement[bool]:
    """Build the condition for a lead's rows in `delegations`."""
    return and_(delegations.c.lead == lead, delegations.c.workspace_id == workspace_id)


def is_named(name: str | None, suffix: str) -> ColumnElement[bool]:
    """Build the condition for the child called `name`, or for all children of one conversation if `name` is None.

    The names of a conversation's children end in its `suffix`. An empty suffix selects the names that have none.
    """
    if name is not None:
        return delegations.c.name == name
    return delegations.c.name.endswith(suffix) if suffix else ~delegations.c.name.contains(TAG_MARK)


_IS_UNANSWERED = run_steps.c.data["answer"].as_string().is_(None)
_OWN_RUN = exists().where(runs.c.session_id == sessions.c.id)
_HAS_MAIL = exists().where(_mail.session_id == sessions.c.id, MAY_BE_UNREAD, NOT_HELD)
_STATE = case(
    (_OWN_RUN.where(has_open_wait("question", _IS_UNANSWERED)), ChildState.ASKING.value),
    (or_(_OWN_RUN.where(text(QUEUED)), and_(sessions.c.wake_stopped.is_(None), _HAS_MAIL)), ChildState.WORKING.value),
    (_OWN_RUN.where(has_open_wait(MESSAGE_WAIT, _IS_UNANSWERED)), ChildState.WAITING.value),
    (_OWN_RUN.where(text(ACTIVE)), ChildState.WORKING.value),
    else_=ChildState.IDLE.value,
)


def select_children(workspace_id: str, lead: str) -> Select[Any]:
    """Build one statement for all children, so that work which moves between two of them is never missed."""
    rows = select(delegations, _STATE.label("activity")).join(sessions, sessions.c.id == delegations.c.session_id)
    return rows.where(is_child_of(workspace_id, lead)).order_by(delegations.c.name)


def list_unreported_runs(
    connection: Connection, workspace_id: str, lead: str, name: str | None = None, suffix: str = ""
) -> Sequence[Any]:
    """Return the child's `name`, the `id` and the `attempt` of each unreported ended run, oldest first."""
    is_reported = exists().where(reported_runs.c.run_id == runs.c.id, reported_runs.c.attempt == runs.c.attempt)
    rows = select(delegations.c.name, runs.c.id, runs.c.attempt).join(
        runs, runs.c.session_id == delegations.c.session_id
    )
    ended = rows.where(is_child_of(workspace_id, lead), runs.c.status.not_in(LIVE), ~is_reported)
    ended = ended.where(is_named(name, suffix))
    return connection.execute(ended.order_by(runs.c.created_at, runs.c.id)).all()
