"""Collect the delivery history of a message for diagnostics."""

from collections.abc import Sequence
from typing import Any

from sqlalchemy import Connection, Text, cast, select

from oah.adapters.sql.db.decoding import decode_readable
from oah.adapters.sql.db.rows import EVENT_COLUMNS, event_from_row, to_datetime, to_optional_datetime
from oah.adapters.sql.db.transaction import Repository, pick_columns
from oah.adapters.sql.messaging.agent_delivery import agent_message_from_row
from oah.adapters.sql.messaging.rows import MAILBOX_COLUMNS, MESSAGE_SUMMARY_COLUMNS, mailbox_from_row, message_from_row
from oah.adapters.sql.schema.maintenance import dead_letters
from oah.adapters.sql.schema.messaging import agent_messages, group_cursors, group_leases, mailboxes, messages
from oah.adapters.sql.schema.runs import run_events
from oah.core.model.ids import MessageId, WorkspaceId
from oah.core.model.messaging.message import AgentMessage, Message
from oah.core.model.runs.event import Event
from oah.errors import NotFound
from oah.ports.store.messaging.message_traces import DeadLetterSummary, GroupDelivery, GroupDeliveryState, MessageTrace

MAX_EVENTS = 200


class MessageTraceRepository(Repository):
    """Repository for message traces. Implements `MessageTraceStore`, which documents the methods."""

    def trace_message(self, message_id: MessageId, workspace_id: WorkspaceId | None) -> MessageTrace:
        hint = "messages deleted from a mailbox cannot be traced"
        unknown = NotFound(f"message {message_id} not found", code="message_not_found", hint=hint)
        if "\0" in message_id:
            raise unknown
        with self._database.read() as connection:
            row = connection.execute(
                select(*MESSAGE_SUMMARY_COLUMNS, messages.c.headers, messages.c.due_at, messages.c.settled_at).where(
                    messages.c.id == message_id
                )
            ).first()
            box = None if row is None else _find_mailbox(connection, row.mailbox_id)
            agent = _find_agent_message(connection, message_id)
            letters = _read_dead_letters(connection, message_id, workspace_id)
            owner = box.workspace_id if box is not None else agent.workspace_id if agent is not None else None
            in_other_workspace = workspace_id is not None and owner is not None and owner != workspace_id
            if in_other_workspace or (owner is None and not letters):
                raise unknown
            return MessageTrace(
                id=message_id,
                message=None if row is None else message_from_row(row),
                mailbox=box,
                due_at=None if row is None else to_optional_datetime(row.due_at),
                settled_at=None if row is None else to_optional_datetime(row.settled_at),
                for_agent=agent,
                groups=() if row is None or row.seq is None else _read_group_states(connection, message_from_row(row)),
                letters=letters,
                events=() if agent is None else _read_events(connection, agent),
            )


def _find_mailbox(connection: Connection, mailbox_id: str) -> Any:
    row = connection.execute(select(*MAILBOX_COLUMNS).where(mailboxes.c.id == mailbox_id)).first()
    return None if row is None else mailbox_from_row(row)


def _find_agent_message(connection: Connection, message_id: str) -> AgentMessage | None:
    row = connection.execute(select(agent_messages).where(agent_messages.c.message_id == message_id)).first()
    return None if row is None else agent_message_from_row(row)


def _read_group_states(connection: Connection, message: Message) -> Sequence[GroupDelivery]:
    """Return the message's state in each queue group.

    It is done if the cursor has reached it and it has no lease row.
    """
    c, held = group_cursors.c, group_leases.c
    cursors: dict[str, int] = {}
    for row in connection.execute(select(c.group_name, c.priority, c.seq).where(c.mailbox_id == message.mailbox_id)):
        position = row.seq if row.priority == int(message.priority) else 0
        cursors[row.group_name] = max(position, cursors.get(row.group_name, 0))
    leases = connection.execute(
        select(held.group_name, held.lease_id, held.attempts, held.until).where(
            held.mailbox_id == message.mailbox_id, held.seq == message.seq
        )
    )
    found = {row.group_name: row for row in leases}
    return [_build_group_state(message, group, cursor, found.get(group)) for group, cursor in sorted(cursors.items())]


def _build_group_state(message: Message, group: str, cursor: int, row: Any) -> GroupDelivery:
    if row is not None:
        state = GroupDeliveryState.GIVEN_BACK if row.lease_id is None else GroupDeliveryState.HELD
        return GroupDelivery(group, state, row.attempts, to_optional_datetime(row.until))
    return GroupDelivery(group, GroupDeliveryState.DONE if cursor >= message.seq else GroupDeliveryState.AHEAD)


def _read_dead_letters(
    connection: Connection, message_id: str, workspace_id: WorkspaceId | None
) -> Sequence[DeadLetterSummary]:
    c = dead_letters.c
    statement = select(c.id, c.code, c.reason, c.attempts, c.last_at, c.redriven_at, c.redriven_by).where(
        c.kind == "message", c.subject == message_id
    )
    if workspace_id is not None:
        statement = statement.where(c.workspace_id == workspace_id)
    return [
        DeadLetterSummary(
            id=row.id,
            code=row.code,
            reason=row.reason,
            attempts=row.attempts,
            last_at=to_datetime(row.last_at),
            redriven_at=to_optional_datetime(row.redriven_at),
            redriven_by=row.redriven_by,
        )
        for row in connection.execute(statement.order_by(c.last_at))
    ]


def _read_events(connection: Connection, agent: AgentMessage) -> Sequence[Event]:
    """Return the message's events from the recipient's and the sender's sessions."""
    sessions = {agent.session_id, *([agent.sender.session_id] if agent.sender.session_id else [])}
    c = run_events.c
    rows = connection.execute(
        select(*pick_columns(run_events, EVENT_COLUMNS))
        .where(
            c.session_id.in_(sorted(sessions)),
            c.type.startswith("message."),
            cast(c.data, Text).contains(agent.message_id, autoescape=True),
        )
        .order_by(c.at, c.number)
        .limit(MAX_EVENTS)
    )
    found = decode_readable(event_from_row, rows)
    return [event for event in found if event.data.get("message_id") == agent.message_id]
