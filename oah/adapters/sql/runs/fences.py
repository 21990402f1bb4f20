"""Check an attempt's fence, and update the session's owner row. The caller locks the session.

A *fence* holds an attempt number and a claim token. It matches only while the run is active with those values.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Any

from sqlalchemy import bindparam, delete, select, update

from oah.adapters.sql.columns import is_among
from oah.adapters.sql.db.constant import Statement
from oah.adapters.sql.db.transaction import HotTransaction
from oah.adapters.sql.schema.runs import runs, session_owners
from oah.ports.store.types import RunFence

_IS_OWNER = (session_owners.c.session_id == bindparam("session"), session_owners.c.claim_token == bindparam("token"))

UPDATE_OWNER = Statement(update(session_owners).where(*_IS_OWNER))
DELETE_OWNER = Statement(delete(session_owners).where(*_IS_OWNER))
_READ_FENCES = Statement(
    select(runs.c.session_id, runs.c.id, runs.c.attempt, runs.c.claim_token, runs.c.status).where(
        is_among(runs.c.id, "runs")
    )
)


def defer_active_fences(transaction: HotTransaction, fences: Collection[RunFence]) -> Callable[[], set[RunFence]]:
    """Queue a query, and return a function that returns the subset of `fences` whose attempts are still active."""
    rows = transaction.hot.execute(_READ_FENCES, runs={fence.run_id for fence in fences})
    return lambda: {_build_fence(row) for row in rows() if row.status in ("running", "waiting_tool")} & set(fences)


def is_active(transaction: HotTransaction, fence: RunFence) -> bool:
    """Return whether the fenced attempt is still active."""
    return bool(defer_active_fences(transaction, [fence])())


def _build_fence(row: Sequence[Any]) -> RunFence:
    return RunFence(*row[:4])
