"""Enforce the limit on mailboxes per workspace.

One counter row per workspace is updated in the transaction that creates or removes a mailbox. It counts mailboxes with
the `counted` flag, including expired ones that have not been cleaned up. Session mailboxes are never counted.

The counter is locked last, after the mailboxes, and a transaction that holds it waits for no other lock. This
serializes creates within a workspace, so each sees all earlier commits.
"""

from sqlalchemy import Connection, delete, select, text, update

from oah.adapters.sql.columns import in_values
from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.messaging.rows import read_database_time
from oah.adapters.sql.schema.messaging import COUNTED, mailbox_counters, mailboxes
from oah.errors import LimitReached

IS_COUNTED = text(COUNTED)


def uncount_mailbox(connection: Connection, mailbox_id: str) -> int:
    """Clear a locked mailbox's `counted` flag and return 1 if it was set, otherwise 0."""
    statement = update(mailboxes).where(mailboxes.c.id == mailbox_id, IS_COUNTED)
    return connection.execute(statement.values(counted=False)).rowcount


def delete_mailbox_row(connection: Connection, mailbox_id: str) -> int:
    """Delete a locked mailbox's row and return 1 if it was counted, otherwise 0."""
    statement = delete(mailboxes).where(mailboxes.c.id == mailbox_id).returning(mailboxes.c.counted)
    return int(bool(connection.execute(statement).scalar()))


def adjust_mailbox_count(transaction: Transaction, workspace_id: str, change: int) -> int:
    """Adjust the workspace's mailbox count and return the new value. Call this last in the transaction."""
    row = transaction.upsert(mailbox_counters).values(workspace_id=workspace_id, mailboxes=change)
    added = row.on_conflict_do_update(
        index_elements=["workspace_id"], set_={"mailboxes": mailbox_counters.c.mailboxes + row.excluded.mailboxes}
    )
    return int(transaction.connection.execute(added.returning(mailbox_counters.c.mailboxes)).scalar_one())


def reserve_mailbox_quota(transaction: Transaction, workspace_id: str, change: int, limit: int | None) -> None:
    """Count a new mailbox against the limit.

    `change` is the net change after subtracting any mailbox it replaces. Expired mailboxes do not use quota even before
    the sweep removes them: enough of them to cover the excess are found and, unless locked by another transaction,
    uncounted.

    Raises:
        LimitReached: With code `mailboxes_full`, if the workspace is at its limit.
    """
    counted = adjust_mailbox_count(transaction, workspace_id, change)
    if limit is None or counted <= limit:
        return
    connection = transaction.connection
    excess = counted - limit
    expired_query = select(mailboxes.c.id).where(
        mailboxes.c.workspace_id == workspace_id, IS_COUNTED, mailboxes.c.expires_at <= read_database_time(connection)
    )
    ids = connection.execute(expired_query.order_by(mailboxes.c.expires_at).limit(excess)).scalars().all()
    if len(ids) < excess:
        raise LimitReached(
            f"workspace {workspace_id} has reached its limit of {limit} mailboxes",
            code="mailboxes_full",
            hint="delete unused mailboxes or wait for some to expire",
        )
    free = select(mailboxes.c.id).where(in_values(connection, mailboxes.c.id, ids), IS_COUNTED)
    locked_ids = connection.execute(free.with_for_update(skip_locked=True, key_share=True)).scalars().all()
    if locked_ids:
        statement = update(mailboxes).where(in_values(connection, mailboxes.c.id, locked_ids))
        connection.execute(statement.values(counted=False))
        adjust_mailbox_count(transaction, workspace_id, -len(locked_ids))
