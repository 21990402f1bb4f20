"""Expressions for facts about a row that have no column of their own."""

from sqlalchemy import select

from oah.adapters.sql.schema.runs import run_attempts, runs

LAST_WORKER = (
    select(run_attempts.c.worker_id)
    .where(run_attempts.c.run_id == runs.c.id, run_attempts.c.attempt == runs.c.attempt)
    .correlate(runs)
    .scalar_subquery()
)
"""The worker of the last attempt of the enclosing query's run."""
