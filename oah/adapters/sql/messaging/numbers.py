"""Continue an address's message numbers when its mailbox is created again.

A late acknowledgement of an old message could otherwise delete a new one with the same number. Only public addresses
can return, so only they are remembered.
"""

from dataclasses import replace

from sqlalchemy import Connection, select, update

from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.messaging.rows import TOMBSTONE_SEPARATOR
from oah.adapters.sql.schema.messaging import mailbox_numbers, mailboxes
from oah.core.model.messaging.mailbox import Mailbox


def remember_last_number(transaction: Transaction, mailbox: Mailbox) -> None:
    """Record the last number of a locked mailbox that gives up its address."""
    if not mailbox.public or not mailbox.last_seq:
        return
    address = mailbox.address.partition(TOMBSTONE_SEPARATOR)[0]
    row = transaction.upsert(mailbox_numbers).values(
        workspace_id=mailbox.workspace_id, address=address, last_seq=mailbox.last_seq
    )
    transaction.connection.execute(
        row.on_conflict_do_update(
            index_elements=["workspace_id", "address"],
            set_={"last_seq": mailbox.last_seq},
            where=mailbox_numbers.c.last_seq < mailbox.last_seq,
        )
    )


def continue_numbers(connection: Connection, mailbox: Mailbox) -> Mailbox:
    """Start a new mailbox after its address's last number. Call this after the insert, which waits for a deletion."""
    query = select(mailbox_numbers.c.last_seq).filter_by(workspace_id=mailbox.workspace_id, address=mailbox.address)
    last_seq = connection.scalar(query) if mailbox.public else None
    if last_seq is None:
        return mailbox
    connection.execute(update(mailboxes).filter_by(id=mailbox.id).values(last_seq=last_seq))
    return replace(mailbox, last_seq=last_seq)
