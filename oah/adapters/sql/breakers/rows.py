"""Read and write the rows of circuit breakers."""

from collections.abc import Collection, Mapping
from dataclasses import asdict
from datetime import datetime
from typing import Any

from sqlalchemy import ColumnElement, Connection, case, exists, func, select, update

from oah.adapters.sql.columns import MICROSECOND, now
from oah.adapters.sql.db.decoding import decode_readable, row_decoder
from oah.adapters.sql.db.documents import Document
from oah.adapters.sql.db.rows import decode_holds
from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.schema.fleet import breaker_holds, breakers, pauses
from oah.adapters.sql.schema.runs import sessions
from oah.core.model.dispatch.breaker import NO_DEPENDENCY, Breaker, Circuit, CircuitKind, Host, PeerSuccess, TrialPlan
from oah.core.model.dispatch.group import GroupKind
from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.problem import HeldRuns
from oah.core.model.ids import SessionId
from oah.core.model.sessions.backoff import Backoff, decode_backoff
from oah.core.model.stored import Shape, list_fields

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
_CIRCUIT = Document(breakers.c.circuit, Shape({*list_fields(Circuit), "sole_worker"}))
_PLAIN_FIELDS = ("code", "is_general", "follows_work", "failures", "since", "failed_at", "tried_at")


def read_breakers(connection: Connection, *conditions: ColumnElement[bool], lock: bool = False) -> list[Breaker]:
    """Read the matching breakers in ID order."""
    query = select(breakers).where(*conditions).order_by(breakers.c.id)
    return decode_readable(_breaker_from_row, connection.execute(query.with_for_update() if lock else query))


def update_breaker(connection: Connection, breaker: Breaker) -> None:
    """Replace a locked breaker."""
    key, values = {"id": breaker.circuit.id}, encode_breaker(breaker)
    values["circuit"] = _CIRCUIT.over_row(connection, key, values["circuit"])
    connection.execute(update(breakers).filter_by(**key).values(values))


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


def find_holding_breakers(connection: Connection, session_ids: Collection[str]) -> dict[str, str]:
    """Map each session ID to the ID of the breaker that holds the session. Other sessions are left out."""
    holds = select(breaker_holds).where(breaker_holds.c.session_id.in_(session_ids), IS_HELD)
    return {row.session_id: row.breaker_id for row in connection.execute(holds)} if session_ids else {}


def encode_breaker(breaker: Breaker) -> dict[str, Any]:
    """Return a breaker's columns."""
    plan = breaker.plan
    circuit = asdict(breaker.circuit) | {"traits": sorted(breaker.circuit.traits)}
    if breaker.circuit.worker_id:
        circuit["dependency_traits"] = circuit["traits"]
        # Release 0.9.0 reads this as one unknown session's breaker, which holds nothing, is no problem and expires.
        circuit |= {"kind": CircuitKind.PROVIDER, "traits": [f"={breaker.circuit.worker_id}"]}
    if breaker.circuit.kind is CircuitKind.COPY:  # Release 0.12.0 reads this as a git server that no session uses.
        circuit |= {"kind": CircuitKind.REPOSITORY, "is_copy": True}
    outdone = breaker.outdone
    host = breaker.avoided_host
    evidence = {
        "failed_runs": breaker.failed_runs,
        "excused_runs": breaker.excused_runs,
        "rejected_at": breaker.rejected_at and breaker.rejected_at.isoformat(),
        "avoided_host": host and [host.worker_id, str(host.lane)],
        "dependencies": breaker.dependencies,
        "outdone_at": outdone and outdone.at.isoformat(),
        "outdone_with": outdone and sorted(outdone.dependencies),
        "is_confirmed": outdone and outdone.is_confirmed,
    }
    return {
        "id": circuit.pop("id"),
        "workspace_id": circuit.pop("workspace_id"),
        "circuit": circuit | evidence,
        "max_delay_us": breaker.max_delay // MICROSECOND,
        "session_ids": breaker.trials,
        "next_trial_at": plan and plan.until,
        "interval_us": plan and plan.interval // MICROSECOND,
        "trial_session_id": breaker.trials[-1] if breaker.trials else None,
        **{name: getattr(breaker, name) for name in _PLAIN_FIELDS},
    }


@row_decoder
def _breaker_from_row(row: Any) -> Breaker:
    stored = row.circuit
    worker_id = stored.get("worker_id")
    kind = CircuitKind.COPY if stored.get("is_copy") else CircuitKind(stored["kind"])
    circuit = Circuit(
        id=row.id,
        kind=CircuitKind.WORKER if worker_id else kind,
        workspace_id=row.workspace_id,
        subject=stored["subject"],
        scope=stored["scope"],
        secrets=tuple(stored["secrets"]),
        variables=tuple(stored["variables"]),
        pushes=stored["pushes"],
        traits=frozenset(stored.get("dependency_traits" if worker_id else "traits", ())),
        worker_id=worker_id,
    )
    host = stored.get("avoided_host")
    return Breaker(
        circuit=circuit,
        plan=row.next_trial_at and TrialPlan(row.next_trial_at, row.interval_us * MICROSECOND, tuple(row.session_ids)),
        max_delay=row.max_delay_us * MICROSECOND,
        failed_runs=tuple(stored.get("failed_runs", ())),
        excused_runs=tuple(stored.get("excused_runs", ())),
        rejected_at=datetime.fromisoformat(stored["rejected_at"]) if stored.get("rejected_at") else None,
        avoided_host=Host(host[0], Lane.parse(host[1])) if host else None,
        dependencies=tuple(stored.get("dependencies", (NO_DEPENDENCY,))),
        outdone=_decode_peer_success(stored, row.tried_at),
        **{name: getattr(row, name) for name in _PLAIN_FIELDS},
    )


def _decode_peer_success(stored: Mapping[str, Any], tried_at: datetime) -> PeerSuccess | None:
    """Read a peer's success. Release 0.10.0 stores only its time."""
    if not stored.get("outdone_at"):
        return None
    at = datetime.fromisoformat(stored["outdone_at"])
    if not stored.get("outdone_with"):
        return PeerSuccess(at, is_confirmed=tried_at > at)
    return PeerSuccess(at, frozenset(stored["outdone_with"]), is_confirmed=stored["is_confirmed"])
