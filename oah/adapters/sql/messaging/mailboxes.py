"""Create, list, poll and delete mailboxes.

Creation is idempotent per address and replaces an expired mailbox. Deletion takes effect immediately, and the sweep
removes the rows later.
"""

import json
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import BigInteger, Connection, FromClause, Text, exists, func, literal, or_, select, true, update
from sqlalchemy.dialects.postgresql import ARRAY

from oah.adapters.sql.columns import MICROSECOND, age_us, now, now_plus_us
from oah.adapters.sql.db.pagination import MAX_PAGE_SIZE
from oah.adapters.sql.db.text import require_storable
from oah.adapters.sql.db.transaction import Repository, Transaction
from oah.adapters.sql.messaging.numbers import continue_numbers, remember_last_number
from oah.adapters.sql.messaging.quota import adjust_mailbox_count, reserve_mailbox_quota, uncount_mailbox
from oah.adapters.sql.messaging.rows import (
    MAILBOX_COLUMNS,
    MAILBOX_UNEXPIRED,
    TOMBSTONE_SEPARATOR,
    is_unexpired,
    mailbox_expired_error,
    mailbox_from_row,
    mailbox_not_found_error,
    read_database_time,
)
from oah.adapters.sql.schema.messaging import mailboxes, messages
from oah.adapters.sql.schema.runs import workspaces
from oah.core.model.ids import MailboxId, WorkspaceId
from oah.core.model.messaging.mailbox import Mailbox
from oah.errors import Broken, Conflict, InvalidRequest, NotFound
from oah.ports.store.messaging.mailboxes import CreateMailboxResult, MailboxHead, MailboxStats, NewMailbox
from oah.ports.store.types import Page

HEAD_COLUMNS = ("id", "last_seq", "turn")
UNKNOWN_HEAD = MailboxHead(-1, gone=False, turn=-1)
"""Sentinel that differs from every real mailbox head."""


def find_changed_heads(
    connection: Connection, known: Mapping[MailboxId, MailboxHead | None]
) -> dict[MailboxId, MailboxHead]:
    """Return the current head of each mailbox that differs from its `known` head."""
    if not known:
        return {}
    postgres = connection.dialect.name == "postgresql"
    previous = (_heads_as_array_table if postgres else _heads_as_json_table)(
        [(name, head or UNKNOWN_HEAD) for name, head in known.items()]
    )
    m: Any = mailboxes
    if postgres:  # LATERAL forces one index probe per mailbox
        wanted = select(m.c.id, m.c.last_seq, m.c.turn, m.c.expires_at).where(m.c.id == previous.c.id)
        m = wanted.limit(1).lateral("box")
    joined = previous.outerjoin(m, true() if postgres else m.c.id == previous.c.id)
    changed = or_(
        m.c.id.is_(None), m.c.last_seq != previous.c.last_seq, m.c.turn != previous.c.turn, m.c.expires_at <= now()
    )
    found = select(previous.c.id.label("name"), m.c.id, m.c.last_seq, m.c.turn, age_us(m.c.expires_at).label("over"))
    rows = connection.execute(found.select_from(joined).where(changed))
    return {MailboxId(row.name): _head_from_row(row) for row in rows}


def _heads_as_array_table(known: Sequence[tuple[str, MailboxHead]]) -> FromClause:
    values = (
        literal([name for name, _ in known], ARRAY(Text)),
        literal([head.last_seq for _, head in known], ARRAY(BigInteger)),
        literal([head.turn for _, head in known], ARRAY(BigInteger)),
    )
    return func.unnest(*values).table_valued(*HEAD_COLUMNS).render_derived()


def _heads_as_json_table(known: Sequence[tuple[str, MailboxHead]]) -> FromClause:
    rows = json.dumps([(name, head.last_seq, head.turn) for name, head in known])
    each = func.json_each(rows).table_valued("value")
    fields = (func.json_extract(each.c.value, f"$[{at}]").label(name) for at, name in enumerate(HEAD_COLUMNS))
    return select(*fields).subquery("known")


def _head_from_row(row: Any) -> MailboxHead:
    if row.id is None:
        return MailboxHead(0, gone=True)
    if row.over is None:
        return MailboxHead(row.last_seq, gone=False, turn=row.turn)
    left = timedelta(microseconds=max(0, -row.over))
    return MailboxHead(row.last_seq, gone=row.over >= 0, expires_in=left, turn=row.turn)


MAX_CREATE_ATTEMPTS = 5
"""Number of times to try a create that races with deletes of the same address."""


class MailboxRepository(Repository):
    """Repository for mailboxes. Implements `MailboxStore`, which documents the methods."""

    def create_mailbox(self, new: NewMailbox, *, limit: int | None = None) -> CreateMailboxResult:
        require_storable(address=new.address, description=new.description)
        with self._transaction() as transaction:
            connection = transaction.connection
            self._database.prefer_index_scans(connection)
            change = 1
            for _ in range(MAX_CREATE_ATTEMPTS):
                found = connection.execute(
                    select(*MAILBOX_COLUMNS)
                    .where(*_match_address(new.workspace_id, new.address))
                    .with_for_update(key_share=True)
                ).first()
                if found is not None:
                    existing = mailbox_from_row(found)
                    if is_unexpired(existing, read_database_time(connection)):
                        return CreateMailboxResult(existing, new=False)
                    change -= _tombstone(transaction, existing)
                _require_workspace(connection, new.workspace_id)
                transaction.insert_or_ignore(mailboxes, **_build_mailbox_row(new))
                inserted = connection.execute(select(*MAILBOX_COLUMNS).where(mailboxes.c.id == new.id)).first()
                if inserted is not None:
                    mailbox = continue_numbers(connection, mailbox_from_row(inserted))
                    reserve_mailbox_quota(transaction, new.workspace_id, change, limit)
                    return CreateMailboxResult(mailbox, new=True)
        raise Broken(f"cannot create mailbox {new.address}: too many concurrent creates and deletes")

    def get_mailbox(self, workspace_id: WorkspaceId, address: str) -> Mailbox:
        if "\0" in address:
            raise mailbox_not_found_error(address)
        with self._database.read() as connection:
            row = connection.execute(
                select(*MAILBOX_COLUMNS, MAILBOX_UNEXPIRED.label("alive")).where(*_match_address(workspace_id, address))
            ).first()
        if row is None:
            raise mailbox_not_found_error(address)
        if not row.alive:
            raise mailbox_expired_error(address)
        return mailbox_from_row(row)

    def list_mailboxes(
        self, workspace_id: WorkspaceId | None, *, cursor: str | None = None, limit: int = 100, public: bool = True
    ) -> Page[Mailbox]:
        # The cursor is the last item's `workspace/address`.
        if limit < 1:
            raise InvalidRequest("limit must be at least 1")
        limit = min(limit, MAX_PAGE_SIZE)
        statement = (
            select(*MAILBOX_COLUMNS).where(MAILBOX_UNEXPIRED).order_by(mailboxes.c.workspace_id, mailboxes.c.address)
        )
        if workspace_id is not None:
            statement = statement.where(mailboxes.c.workspace_id == workspace_id)
        if public:
            statement = statement.where(mailboxes.c.public)
        if cursor is not None:
            workspace, separator, address = cursor.partition("/")
            if not separator or "\0" in cursor:
                raise InvalidRequest("invalid pagination cursor", hint="use next_cursor from the previous page")
            statement = statement.where(
                (mailboxes.c.workspace_id > workspace)
                | ((mailboxes.c.workspace_id == workspace) & (mailboxes.c.address > address))
            )
        with self._database.read() as connection:
            items = [mailbox_from_row(row) for row in connection.execute(statement.limit(limit + 1))]
        more = len(items) > limit
        items = items[:limit]
        return Page(tuple(items), f"{items[-1].workspace_id}/{items[-1].address}" if more else None)

    def delete_mailbox(self, workspace_id: WorkspaceId, address: str, *, sent_until: datetime | None = None) -> bool:
        # The address is free at once. The sweep removes the rows later.
        if "\0" in address:
            return False
        with self._transaction() as transaction:
            connection = transaction.connection
            self._database.prefer_index_scans(connection)
            row = connection.execute(
                select(*MAILBOX_COLUMNS).where(*_match_address(workspace_id, address)).with_for_update(key_share=True)
            ).first()
            if row is None or not is_unexpired(mailbox_from_row(row), read_database_time(connection)):
                return False
            if row.session_id is not None:
                raise Conflict(
                    f"{address} belongs to a session and cannot be deleted separately", code="session_mailbox"
                )
            if sent_until is not None:
                _require_unchanged(connection, mailbox_from_row(row), sent_until)
            adjust_mailbox_count(transaction, workspace_id, -_tombstone(transaction, mailbox_from_row(row)))
        return True

    def get_changed_heads(self, known: Mapping[MailboxId, MailboxHead | None]) -> Mapping[MailboxId, MailboxHead]:
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            return find_changed_heads(connection, known)

    def mailbox_stats(self) -> MailboxStats:
        """Count unexpired mailboxes and their messages, reading only the mailboxes table."""
        counted = select(func.count(), func.coalesce(func.sum(mailboxes.c.messages), 0)).where(MAILBOX_UNEXPIRED)
        with self._database.read() as connection:
            row = connection.execute(counted).one()
        return MailboxStats(int(row[0]), int(row[1]))


def _match_address(workspace_id: WorkspaceId, address: str):  # type: ignore[no-untyped-def]
    return mailboxes.c.workspace_id == workspace_id, mailboxes.c.address == address


def _build_mailbox_row(new: NewMailbox) -> dict[str, object]:
    ttl = new.ttl
    return {
        "id": new.id,
        "workspace_id": new.workspace_id,
        "address": new.address,
        "public": new.public,
        "description": new.description,
        "session_id": new.session_id,
        "ttl_ms": None if ttl is None else ttl // timedelta(milliseconds=1),
        "auto_ack": new.auto_ack,
        "max_messages": new.max_messages,
        "created_at": now(),
        "expires_at": None if ttl is None else now_plus_us(ttl // MICROSECOND),
        "counted": new.session_id is None,
    }


def _require_workspace(connection: Connection, workspace_id: WorkspaceId) -> None:
    if not connection.execute(select(exists().where(workspaces.c.id == workspace_id))).scalar():
        raise NotFound(f"workspace {workspace_id} not found")


def _tombstone(transaction: Transaction, mailbox: Mailbox) -> int:
    """Expire a locked mailbox and rename it to free its address.

    Returns 1 if it counted against the quota, otherwise 0.
    """
    connection = transaction.connection
    remember_last_number(transaction, mailbox)
    connection.execute(
        update(mailboxes)
        .where(mailboxes.c.id == mailbox.id)
        .values(
            address=f"{mailbox.address}{TOMBSTONE_SEPARATOR}{mailbox.id}", expires_at=read_database_time(connection)
        )
    )
    return uncount_mailbox(connection, mailbox.id)


def _require_unchanged(connection: Connection, mailbox: Mailbox, since: datetime) -> None:
    newer = select(func.count()).where(messages.c.mailbox_id == mailbox.id, messages.c.sent_at > since)
    count = connection.execute(newer).scalar_one()
    if count or mailbox.created_at > since:
        raise Conflict(
            f"{mailbox.address} has changed since it was counted ({count} new messages), so it was not deleted",
            code="mailbox_changed",
            hint="repeat the request to include them",
        )
