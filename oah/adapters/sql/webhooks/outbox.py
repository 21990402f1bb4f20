"""Queue `question.asked` webhook deliveries, which cover only the `run.waiting_tool` events that need a person."""

import secrets
from collections.abc import Sequence

from sqlalchemy import select, text

from oah.adapters.sql.columns import is_among, now
from oah.adapters.sql.db.constant import Statement, build_upsert
from oah.adapters.sql.db.decoding import decode_or
from oah.adapters.sql.db.rows import decode_json
from oah.adapters.sql.db.transaction import HotTransaction
from oah.adapters.sql.schema.maintenance import webhook_deliveries, webhooks
from oah.core.model.runs.run import Run
from oah.core.policy.webhooks.delivery import QUESTION_ASKED

_READ_ACTIVE_WEBHOOKS = Statement(
    select(webhooks.c.id, webhooks.c.workspace_id, webhooks.c.events).where(
        is_among(webhooks.c.workspace_id, "workspaces"), text("active")
    )
)
_INSERT_DELIVERY = Statement(
    lambda dialect: (
        build_upsert(dialect, webhook_deliveries).values(next_at=now(), created_at=now()).on_conflict_do_nothing()
    )
)


def enqueue_questions(transaction: HotTransaction, asked: Sequence[tuple[Run, int]]) -> None:
    """Queue a `question.asked` delivery for each subscribed webhook of each run.

    `asked` pairs each run with the number of its `run.waiting_tool` event. A webhook for that event would not do,
    because the event also reports waits that need no person.
    """
    if not asked:
        return
    active = transaction.hot.execute(_READ_ACTIVE_WEBHOOKS, workspaces={run.workspace_id for run, _ in asked})
    subscribed = [webhook for webhook in active() if _wants_questions(webhook.events)]
    deliveries = [
        {
            "id": f"whd_{secrets.token_hex(13)}",
            "webhook_id": webhook.id,
            "workspace_id": run.workspace_id,
            "session_id": run.session_id,
            "number": event_number,
            "type": QUESTION_ASKED,
            "run_id": run.id,
        }
        for run, event_number in asked
        for webhook in subscribed
        if webhook.workspace_id == run.workspace_id
    ]
    transaction.hot.execute_many(_INSERT_DELIVERY, deliveries)


def _wants_questions(stored_events: object) -> bool:
    events = decode_or(decode_json, stored_events, None)
    return isinstance(events, list) and QUESTION_ASKED in events
