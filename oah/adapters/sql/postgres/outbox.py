"""Write the webhook outbox on PostgreSQL.

Each batch takes one statement, which stops after one index probe if no webhook is active.
"""

from collections.abc import Sequence

from oah.adapters.sql.postgres.cursor import BatchCursor

# The uncorrelated subquery is evaluated first, once, and gates the rest. See `execution.py` for why the joins are
# LATERAL.
ENQUEUE_DELIVERIES = """
INSERT INTO webhook_deliveries (id, webhook_id, workspace_id, session_id, number, type, run_id, next_at, created_at)
SELECT 'whd_' || left(replace(gen_random_uuid()::text, '-', ''), 26), w.id, w.workspace_id, e.session_id, e.number,
  e.type, e.run_id, clock_timestamp(), clock_timestamp()
FROM unnest(%(sessions)s::text[], %(numbers)s::bigint[]) AS c(session_id, number)
CROSS JOIN LATERAL (SELECT workspace_id FROM sessions WHERE id = c.session_id LIMIT 1) s
CROSS JOIN LATERAL (SELECT id, workspace_id, events FROM webhooks WHERE workspace_id = s.workspace_id AND active
  LIMIT 10000) w
CROSS JOIN LATERAL (SELECT session_id, number, type, run_id FROM run_events
  WHERE session_id = c.session_id AND number = c.number LIMIT 1) e
WHERE (SELECT true FROM webhooks WHERE active LIMIT 1)
  AND w.events ?| ARRAY[e.type, split_part(e.type, '.', 1) || '.*']
ON CONFLICT DO NOTHING
"""


class PostgresOutbox:
    """PostgreSQL statements that enqueue webhook deliveries in the events' transaction."""

    _cursor: BatchCursor
    _may_have_webhooks = True
    """False once a statement of this transaction has found no active webhook."""

    def enqueue_webhook_deliveries(self, events: Sequence[tuple[str, int]]) -> None:
        """Insert a delivery for each event and each active webhook subscribed to it."""
        if not (events and self._may_have_webhooks):
            return
        arguments = {"sessions": [session for session, _ in events], "numbers": [number for _, number in events]}
        self._cursor.defer(ENQUEUE_DELIVERIES, arguments)
