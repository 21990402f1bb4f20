"""End the part of a session's current work that no worker has, when a new run interrupts it."""

from sqlalchemy import literal_column, update

from oah.adapters.sql.db.transaction import NewEvent, Transaction
from oah.adapters.sql.runs.current_work import BETWEEN_ATTEMPTS
from oah.adapters.sql.runs.runs import cancel_locked_runs, load_runs
from oah.adapters.sql.schema.runs import run_steering, runs
from oah.core.model.runs.event import EventType
from oah.core.model.runs.run import OnBusy, StopReason
from oah.ports.store.types import CancelReply, InterruptedRun, NewRun


def remove_interrupted(transaction: Transaction, new: NewRun, active: InterruptedRun | None) -> list[CancelReply]:
    """Cancel the runs that wait for their next attempt in the locked session of `new`.

    A rollback voids them. After an interrupt, `new` gets their unread steering text, and that of the `active` run.
    """
    connection = transaction.connection
    waiting = load_runs(connection, runs.c.session_id == new.session_id, literal_column(BETWEEN_ATTEMPTS))
    run_ids = [run.id for run in waiting]
    if new.on_busy is OnBusy.INTERRUPT:
        c = run_steering.c
        unread = (c.reader_run_id.in_([*run_ids, *([active.run_id] if active else [])]), c.read_at.is_(None))
        handover = update(run_steering).where(*unread, c.message_id.is_(None))  # A message returns to its mailbox.
        connection.execute(handover.values(reader_run_id=new.id, reader_attempt=0))
    elif waiting:
        connection.execute(update(runs).where(runs.c.id.in_(run_ids)).values(voided=True))
        data = {"by": new.by, "for": new.id}
        transaction.append_events(
            [NewEvent(run.session_id, EventType.RUN_VOIDED, run.id, run.attempt, data) for run in waiting]
        )
    return cancel_locked_runs(transaction, waiting, by=new.by, reason=StopReason(new.on_busy.value)) if waiting else []
