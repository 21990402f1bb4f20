"""Read and write the rows of circuit breakers."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import asdict
from typing import Any

from sqlalchemy import ColumnElement, Connection, case, exists, func, select, update

from oah.adapters.sql.columns import MICROSECOND, now
from oah.adapters.sql.db.decoding import decode_readable, row_decoder
from oah.adapters.sql.db.rows import decode_holds
from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.schema.fleet import breaker_holds, breakers, pauses
from oah.adapters.sql.schema.runs import sessions
from oah.core.model.dispatch.breaker import Breaker, Circuit, CircuitKind, Counting, Trying, Waiting
from oah.core.model.dispatch.group import GroupKind
from oah.core.model.fleet.problem import HeldRuns
from oah.core.model.ids import SessionId
from oah.core.model.sessions.backoff import Backoff, decode_backoff

IS_OPEN = breakers.c.next_trial_at.is_not(None)
IS_HELD = breaker_holds.c.held_until > select(now()).scalar_subquery()
IS_PAUSED = exists().where(
    pauses.c.subject
    == case(
        {
            GroupKind.ALL.value: "",
            GroupKind.WORKSPACE.value: sessions.c.workspace_id,
            GroupKind.POOL.value: sessions.c.pool,
            GroupKind.PROFILE.value: sessions.c.agent,
        },
        value=pauses.c.kind,
    )
)
"""Whether a pause applies to the enclosing query's session. A breaker does not hold such a session."""
_PLAIN_FIELDS = ("code", "is_general", "follows_work", "failures", "since", "failed_at", "tried_at")


def read_breakers(connection: Connection, *conditions: ColumnElement[bool], lock: bool = False) -> list[Breaker]:
    """Read the matching breakers in ID order."""
    query = select(breakers).where(*conditions).order_by(breakers.c.id)
    return decode_readable(_breaker_from_row, connection.execute(query.with_for_update() if lock else query))


def update_breaker(connection: Connection, breaker: Breaker) -> None:
    """Replace a locked breaker."""
    connection.execute(update(breakers).filter_by(id=breaker.circuit.id).values(encode_breaker(breaker)))


def count_held_runs(connection: Connection, breaker_id: str) -> int:
    """Count the queued runs of the sessions that a breaker holds."""
    queued = select(sessions.c.queued_count).where(sessions.c.id == breaker_holds.c.session_id).label("queued")
    held = select(queued).select_from(breaker_holds).where(breaker_holds.c.breaker_id == breaker_id, IS_HELD).subquery()
    return int(connection.scalar(select(func.sum(held.c.queued))) or 0)


def read_held_runs(connection: Connection, breaker_id: str) -> HeldRuns | None:
    """Describe the runs that a breaker holds, if there are any."""
    c = breaker_holds.c
    query = select(func.min(c.arrived_at), func.min(c.held_until)).where(c.breaker_id == breaker_id, IS_HELD)
    since, until = connection.execute(query).one()
    count = count_held_runs(connection, breaker_id)
    return HeldRuns(runs=count, since=since, until=until) if count and since else None


def read_backoffs(transaction: Transaction, session_ids: Collection[str]) -> dict[SessionId, Backoff]:
    """Return the cause of each session's `backoff` hold: a retry, a sleeping run or a breaker.

    Sessions without that hold are left out. The sessions must be locked.
    """
    states = transaction.hot.read_queue_states(sorted(session_ids))
    held = {name: decode_holds(state.holds) for name, state in states.items() if state.holds}
    if not held:
        return {}
    query = select(breaker_holds.c.session_id, breaker_holds.c.held_until).where(breaker_holds.c.session_id.in_(held))
    ends = {row.session_id: row.held_until for row in transaction.connection.execute(query)}
    decoded = {name: decode_backoff(holds, breaker_until=ends.get(name)) for name, holds in held.items()}
    return {SessionId(name): backoff for name, backoff in decoded.items() if backoff is not None}


def find_holding_breakers(connection: Connection, session_ids: Collection[str]) -> dict[str, Breaker]:
    """Map each session ID to the breaker that holds the session. Sessions that no breaker holds are left out."""
    if not session_ids:
        return {}
    holds = connection.execute(select(breaker_holds).where(breaker_holds.c.session_id.in_(session_ids), IS_HELD)).all()
    found = read_breakers(connection, breakers.c.id.in_({row.breaker_id for row in holds})) if holds else []
    by_id = {each.circuit.id: each for each in found}
    return {row.session_id: by_id[row.breaker_id] for row in holds if row.breaker_id in by_id}


def encode_breaker(breaker: Breaker) -> dict[str, Any]:
    """Return a breaker's columns."""
    state = breaker.state
    circuit = asdict(breaker.circuit)
    return {
        "id": circuit.pop("id"),
        "workspace_id": circuit.pop("workspace_id"),
        # Release 0.8.0 ignores these two keys, and drops them when it writes. The breaker then covers more sessions.
        "circuit": circuit | {"traits": sorted(breaker.circuit.traits), "sole_worker": breaker.sole_worker},
        "max_delay_us": breaker.max_delay // MICROSECOND,
        "session_ids": () if isinstance(state, Waiting) else state.sessions,
        "next_trial_at": None if isinstance(state, Counting) else state.until,
        "interval_us": None if isinstance(state, Counting) else state.interval // MICROSECOND,
        "trial_session_id": breaker.trials[-1] if breaker.trials else None,
        **{name: getattr(breaker, name) for name in _PLAIN_FIELDS},
    }


@row_decoder
def _breaker_from_row(row: Any) -> Breaker:
    state: Counting | Waiting | Trying
    if row.next_trial_at is None:
        state = Counting(tuple(row.session_ids))
    elif row.trial_session_id is None:
        state = Waiting(row.next_trial_at, row.interval_us * MICROSECOND)
    else:
        state = Trying(row.next_trial_at, row.interval_us * MICROSECOND, tuple(row.session_ids))
    circuit = Circuit(
        id=row.id,
        kind=CircuitKind(row.circuit["kind"]),
        workspace_id=row.workspace_id,
        subject=row.circuit["subject"],
        scope=row.circuit["scope"],
        secrets=tuple(row.circuit["secrets"]),
        variables=tuple(row.circuit["variables"]),
        pushes=row.circuit["pushes"],
        traits=frozenset(row.circuit.get("traits", ())),
    )
    fields = {name: getattr(row, name) for name in _PLAIN_FIELDS} | {"sole_worker": row.circuit.get("sole_worker")}
    return Breaker(circuit=circuit, state=state, max_delay=row.max_delay_us * MICROSECOND, **fields)
