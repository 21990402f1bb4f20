"""Queue the deliveries whose type is narrower than that of their event."""

from __future__ import annotations

import secrets

from sqlalchemy import select

from oah.adapters.sql.columns import now
from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.schema.maintenance import webhook_deliveries, webhooks
from oah.core.model.runs.run import Run
from oah.core.policy.webhooks.delivery import QUESTION_ASKED


def enqueue_question(transaction: Transaction, run: Run, event_number: int) -> None:
    """Queue `question.asked` for a `run.waiting_tool` event, which also reports the waits that need no person."""
    active = select(webhooks.c.id, webhooks.c.events).filter_by(workspace_id=run.workspace_id, active=True)
    for webhook_id, events in transaction.connection.execute(active).all():
        if isinstance(events, list) and QUESTION_ASKED in events:
            transaction.insert_or_ignore(
                webhook_deliveries,
                id=f"whd_{secrets.token_hex(13)}",
                webhook_id=webhook_id,
                workspace_id=run.workspace_id,
                session_id=run.session_id,
                number=event_number,
                type=QUESTION_ASKED,
                run_id=run.id,
                next_at=now(),
                created_at=now(),
            )
