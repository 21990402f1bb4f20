"""Warn a requeued run whose settings a release before 0.10.0 has replaced, using the audit log."""

from collections.abc import Sequence

from sqlalchemy import select, update

from oah.adapters.sql.db.rows import decode_description, session_from_row
from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.runs.session_audit import SETTINGS_CHANGED
from oah.adapters.sql.runs.session_settings import read_session_of_run
from oah.adapters.sql.schema.maintenance import audit
from oah.adapters.sql.schema.runs import runs
from oah.core.model.runs.run import Run
from oah.core.options import SUBMIT_WARNING
from oah.core.policy.sessions.keys import explain_gained_rights


def warn_of_gained_rights(transaction: Transaction, found: Sequence[Run]) -> None:
    """Add a warning to each finished run of a locked, keyed session that would now have more rights."""
    connection = transaction.connection
    by_id = {row[0]: session_from_row(row) for row in transaction.sessions.values()}
    keyed = [run for run in found if by_id[run.session_id].key is not None and run.started_at is not None]
    if not keyed:
        return
    untracked = select(audit.c.subject, audit.c.at, audit.c.data).filter_by(action=SETTINGS_CHANGED, tracks_runs=None)
    subjects = {run.session_id for run in keyed}
    entries = connection.execute(untracked.where(audit.c.subject.in_(subjects)).order_by(audit.c.id)).all()
    for run in keyed:
        changes = [
            decode_description(each.data) for each in entries if each[0] == run.session_id and each.at > run.started_at
        ]
        if not changes:
            continue
        session = read_session_of_run(connection, by_id[run.session_id], run)
        if warning := explain_gained_rights(changes, session):
            stored = decode_description(connection.scalar(select(runs.c.options).filter_by(id=run.id)))
            connection.execute(update(runs).filter_by(id=run.id).values(options={**stored, SUBMIT_WARNING: warning}))
