"""Create, list, poll and delete mailboxes.

Creation is idempotent per address and replaces an expired mailbox. Deletion takes effect immediately, and the sweep
removes the rows later.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta

from sqlalchemy import Connection, exists, func, select, update

from oah.adapters.sql.aggregate import Repository
from oah.adapters.sql.columns import MICROSECOND, now, now_plus_us
from oah.adapters.sql.mail_heads import find_changed_heads
from oah.adapters.sql.mail_room import adjust_mailbox_count, reserve_mailbox_quota, uncount_mailbox
from oah.adapters.sql.mail_rows import (
    MAILBOX_COLUMNS,
    MAILBOX_UNEXPIRED,
    TOMBSTONE_SEPARATOR,
    is_unexpired,
    mailbox_expired_error,
    mailbox_from_row,
    mailbox_not_found_error,
    read_database_time,
)
from oah.adapters.sql.mail_tables import mailboxes
from oah.adapters.sql.pages import MAX_PAGE_SIZE
from oah.adapters.sql.tables import workspaces
from oah.adapters.sql.text import require_storable
from oah.core.model.ids import MailboxId, WorkspaceId
from oah.core.model.mailbox import Mailbox
from oah.errors import Broken, Conflict, InvalidRequest, NotFound
from oah.ports.mailboxes import CreateMailboxResult, MailboxHead, MailboxStats, NewMailbox
from oah.ports.rows import Page

MAX_CREATE_ATTEMPTS = 5
"""Number of times to try a create that races with deletes of the same address."""


class MailboxRepository(Repository):
    """Repository for mailboxes."""

    def create_mailbox(self, new: NewMailbox, *, most: int | None = None) -> CreateMailboxResult:
        """Create a mailbox or return the existing one.

        Among concurrent callers, only the one that inserts it gets `new=True`.
        """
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
                    change -= _tombstone(connection, existing)
                _require_workspace(connection, new.workspace_id)
                transaction.insert_or_ignore(mailboxes, **_build_mailbox_row(new))
                inserted = connection.execute(select(*MAILBOX_COLUMNS).where(mailboxes.c.id == new.id)).first()
                if inserted is not None:
                    reserve_mailbox_quota(transaction, new.workspace_id, change, most)
                    return CreateMailboxResult(mailbox_from_row(inserted), new=True)
        raise Broken(f"mailbox {new.address} is made and deleted all the time")

    def get_mailbox(self, workspace_id: WorkspaceId, address: str) -> Mailbox:
        """Return a mailbox by address, or raise `NotFound` if it is missing or expired."""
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
        """List unexpired mailboxes by workspace and address. The cursor is the last item's `workspace/address`."""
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
                raise InvalidRequest("this is no cursor of ours", hint="pass next_cursor of the page before")
            statement = statement.where(
                (mailboxes.c.workspace_id > workspace)
                | ((mailboxes.c.workspace_id == workspace) & (mailboxes.c.address > address))
            )
        with self._database.read() as connection:
            items = [mailbox_from_row(row) for row in connection.execute(statement.limit(limit + 1))]
        more = len(items) > limit
        items = items[:limit]
        return Page(tuple(items), f"{items[-1].workspace_id}/{items[-1].address}" if more else None)

    def delete_mailbox(self, workspace_id: WorkspaceId, address: str) -> bool:
        """Delete a mailbox, freeing its address immediately. The sweep removes its rows later."""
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
                raise Conflict(f"{address} is the mailbox of a session: it goes with it", code="session_mailbox")
            adjust_mailbox_count(transaction, workspace_id, -_tombstone(connection, mailbox_from_row(row)))
        return True

    def get_changed_heads(self, known: Mapping[MailboxId, MailboxHead | None]) -> Mapping[MailboxId, MailboxHead]:
        """Return the heads that differ from `known`, in one query."""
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
        "max_messages": new.max_messages,
        "created_at": now(),
        "expires_at": None if ttl is None else now_plus_us(ttl // MICROSECOND),
        "counted": new.session_id is None,
    }


def _require_workspace(connection: Connection, workspace_id: WorkspaceId) -> None:
    if not connection.execute(select(exists().where(workspaces.c.id == workspace_id))).scalar():
        raise NotFound(f"no workspace {workspace_id}")


def _tombstone(connection: Connection, mailbox: Mailbox) -> int:
    """Expire a locked mailbox and rename it to free its address.

    Returns 1 if it counted against the quota, otherwise 0.
    """
    connection.execute(
        update(mailboxes)
        .where(mailboxes.c.id == mailbox.id)
        .values(
            address=f"{mailbox.address}{TOMBSTONE_SEPARATOR}{mailbox.id}", expires_at=read_database_time(connection)
        )
    )
    return uncount_mailbox(connection, mailbox.id)
