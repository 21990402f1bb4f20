"""Write dead letters within the caller's transaction.

A dead letter commits together with the failure it records, and becomes `redriven` in the transaction that requeues its
subject.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from sqlalchemy import func, select, text, update
from sqlalchemy.dialects import postgresql, sqlite

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.columns import now
from oah.adapters.sql.db.rows import session_from_row
from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.schema.maintenance import DEAD, dead_letters
from oah.adapters.sql.schema.runs import run_attempts
from oah.core.model.ids import RunId
from oah.core.model.runs.event import EventType
from oah.core.model.runs.run import Run
from oah.core.model.sessions.session import Session
from oah.ports.store.maintenance.dead_letters import DeadLetterKind, DeadLetterState


def dead_letter_run(transaction: Transaction, run: Run, *, code: str, reason: str, recovery: Mapping[str, Any]) -> None:
    """Write the dead letter for a run in the transaction that quarantines it.

    The run's session must be locked. `attempts` and `first_at` cover all attempts of the run, so a run that is
    quarantined again keeps its earlier history.
    """
    session = session_from_row(transaction.sessions[run.session_id])
    row: dict[str, Any] = {
        "id": f"dl_{run.id}.{run.attempt}",
        "workspace_id": run.workspace_id,
        "kind": DeadLetterKind.RUN.value,
        "subject": run.id,
        "session_id": run.session_id,
        "code": code,
        "reason": reason,
        "payload": build_run_payload(run, session, recovery),
        "attempts": run.attempt,
        "note": run.note,
    }
    first = (
        select(func.min(run_attempts.c.ended_at))
        .where(run_attempts.c.run_id == run.id, run_attempts.c.outcome != "released")
        .scalar_subquery()
    )
    upsert_dead_letter(transaction, row, first_at=func.coalesce(first, now()))
    data = {"dead_letter_id": row["id"], "kind": row["kind"], "code": code, "attempts": run.attempt}
    transaction.append_event(run.session_id, EventType.DEAD_LETTER_ADDED, run_id=run.id, attempt=run.attempt, data=data)


def upsert_dead_letter(transaction: Transaction, row: Mapping[str, Any], *, first_at: Any) -> bool:
    """Insert a dead letter or update the subject's existing one, and return whether it is new."""
    dialect = transaction.connection.dialect.name
    statement = (postgresql.insert if dialect == "postgresql" else sqlite.insert)(dead_letters).values(
        **row, state=DeadLetterState.DEAD.value, first_at=first_at, last_at=now()
    )
    updates = {name: statement.excluded[name] for name in ("code", "reason", "payload", "payload_bytes", "last_at")}
    written = transaction.connection.execute(
        statement.on_conflict_do_update(
            index_elements=["kind", "subject"],
            index_where=text(DEAD),
            set_={**updates, "attempts": dead_letters.c.attempts + statement.excluded.attempts},
        ).returning(dead_letters.c.id)
    ).scalar_one()
    new = bool(written == row["id"])
    transaction.dead_letter_counts[row["kind"], "added"] += new
    return new


def mark_redriven(transaction: Transaction, runs: Sequence[RunId], *, by: str) -> dict[RunId, str]:
    """Mark the runs' dead letters as redriven and return their IDs by run.

    The caller writes the events and audit entries.
    """
    letters = transaction.connection.execute(
        update(dead_letters)
        .where(
            dead_letters.c.kind == DeadLetterKind.RUN.value,
            dead_letters.c.subject.in_(runs),
            dead_letters.c.state == text(f"'{DeadLetterState.DEAD.value}'"),
        )
        .values(state=DeadLetterState.REDRIVEN.value, redriven_at=now(), redriven_by=by)
        .returning(dead_letters.c.id, dead_letters.c.subject)
    )
    marked = {RunId(row.subject): str(row.id) for row in letters}
    transaction.dead_letter_counts[DeadLetterKind.RUN.value, "redriven"] += len(marked)
    return marked


def audit_dead_letter(transaction: Transaction, by: str, action: str, letter_id: str, **data: Any) -> None:
    """Write an audit entry for a dead letter. An entry without a workspace is deployment-wide."""
    data["workspace_id"] = data.get("workspace_id") or None
    write_audit_entries(transaction.connection, [build_audit_entry(by, action, letter_id, data)])


def build_run_payload(run: Run, session: Session, recovery: Mapping[str, Any]) -> dict[str, Any]:
    """Build a payload with everything needed to diagnose and resubmit the run."""
    return {
        "run_id": run.id,
        "parent_run_id": run.parent_run_id,
        "session": {
            "id": session.id,
            "agent": session.lane.profile,
            "pool": session.lane.pool,
            "lane": str(session.lane),
            "title": session.title,
            "labels": dict(session.labels),
            "cwd": session.cwd,
            "worktree": None if session.worktree is None else session.worktree.to_dict(),
            "session_ref": session.session_ref,
            "metadata": dict(session.metadata),
        },
        "class": run.run_class.value,
        "input": run.input,
        "metadata": dict(run.metadata),
        "position": run.position,
        "order": run.order_mode.value,
        "priority": run.priority,
        "attempt": run.attempt,
        "recovery_attempts": run.recovery_attempts,
        "failed_attempts": run.failed_attempts,
        "limits": {
            "timeout_seconds": _to_seconds(run.timeout),
            "deadline": _format_timestamp(run.deadline_at),
            "start_by": _format_timestamp(run.start_by),
            "idle_timeout_seconds": _to_seconds(run.idle_timeout),
            "step_timeout_seconds": _to_seconds(run.step_timeout),
            "max_retries": run.max_retries,
            "retry": run.retry and dict(run.retry),
            "recovery_strategy": run.recovery_strategy,
            "recovery_max_attempts": run.recovery_max_attempts,
        },
        "recovery": dict(recovery),
        "worker_id": run.worker_id,
        "created_at": _format_timestamp(run.created_at),
        "started_at": _format_timestamp(run.started_at),
    }


def _to_seconds(value: Any) -> float | None:
    return None if value is None else float(value.total_seconds())


def _format_timestamp(value: datetime | None) -> str | None:
    return None if value is None else value.isoformat()
