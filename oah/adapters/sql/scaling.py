"""Store autoscaling decisions."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from sqlalchemy import Connection, insert, select, text, update
from sqlalchemy.exc import IntegrityError

from oah.adapters.sql.columns import now
from oah.adapters.sql.db.decoding import decode_or, row_decoder
from oah.adapters.sql.db.documents import Document
from oah.adapters.sql.db.pagination import fetch_page
from oah.adapters.sql.db.rows import decode_description
from oah.adapters.sql.db.transaction import Repository
from oah.adapters.sql.fleet.commands import insert_worker_command
from oah.adapters.sql.schema.fleet import OPEN_DECISION
from oah.adapters.sql.schema.fleet import scale_decisions as table
from oah.core.model.ids import WorkerId
from oah.core.model.scaling.scale_down import PendingRemoval
from oah.core.model.stored import AnyKey, Shape, list_fields
from oah.errors import Conflict
from oah.ports.store.fleet.rollouts import NewWorkerCommand
from oah.ports.store.fleet.scaling import DecisionFilter, NewDecision, ScaleDecision, ScaleOutcome
from oah.ports.store.protocol import Page


class ScalingRepository(Repository):
    """Repository for scaling decisions. Implements `ScalingStore`, which documents the methods."""

    def list_scale_decisions(self, where: DecisionFilter) -> Page[ScaleDecision]:
        statement = select(table)
        if where.pool is not None:
            statement = statement.where(table.c.pool == where.pool)
        with self._database.read() as connection:
            return fetch_page(
                connection,
                statement,
                table,
                _decision_from_row,
                lambda each: (each.at, each.id),
                cursor=where.cursor,
                limit=where.limit,
                by="at",
            )

    def get_open_decision(self, pool: str) -> ScaleDecision | None:
        """Return the pool's decision in progress, if any."""
        with self._database.read() as connection:
            row = connection.execute(select(table).where(table.c.pool == pool, text(OPEN_DECISION))).first()
        return None if row is None else _decision_from_row(row)

    def add_decision(
        self, decision: NewDecision, *, over: ScaleDecision | None = None, orders: Sequence[NewWorkerCommand] = ()
    ) -> ScaleDecision:
        # A unique index allows one open decision for each pool, so a competing leader gets `Conflict`.
        values = {
            "id": decision.id,
            "pool": decision.pool,
            "target": decision.target,
            "holder": decision.holder,
            "current": decision.current,
            "desired": decision.desired,
            "reason": decision.reason,
            "inputs": dict(decision.inputs),
            "outcome": decision.outcome.value,
            "detail": dict(decision.detail),
            "going": _serialize_removals(decision.going),
        }
        with self._database.write() as connection:
            if over is not None:
                overtaken = _build_versioned_update(over).values(
                    outcome=ScaleOutcome.OVERTAKEN.value, version=over.version + 1
                )
                if not connection.execute(overtaken).rowcount:
                    raise _scaling_conflict(decision.pool)
            try:
                row = connection.execute(insert(table).values(**values, at=now()).returning(table)).one()
            except IntegrityError as error:
                raise _scaling_conflict(decision.pool) from error
            _insert_commands(connection, orders, by=decision.holder)
        return _decision_from_row(row)

    def update_decision(
        self,
        decision: ScaleDecision,
        *,
        outcome: ScaleOutcome,
        detail: Mapping[str, Any],
        going: Mapping[str, PendingRemoval],
        by: str,
        orders: Sequence[NewWorkerCommand] = (),
    ) -> ScaleDecision:
        values = {"outcome": outcome.value, "detail": dict(detail), "version": decision.version + 1}
        statement = _build_versioned_update(decision).values(values).returning(table)
        removal = Shape(list_fields(PendingRemoval))
        removals = Document(table.c.going, Shape(AnyKey(), dict.fromkeys(going, removal)))
        with self._database.write() as connection:
            stored = removals.over_row(connection, {"id": decision.id}, _serialize_removals(going))
            row = connection.execute(statement.values(going=stored)).first()
            if row is None:
                raise _scaling_conflict(decision.pool)
            _insert_commands(connection, orders, by=by)
        return _decision_from_row(row)


def _insert_commands(connection: Connection, orders: Sequence[NewWorkerCommand], *, by: str) -> None:
    for order in orders:
        data = None if order.drain is None else order.drain.to_payload()
        insert_worker_command(connection, order.worker_id, order.kind, by=f"controller:{by}", data=data)


def _build_versioned_update(decision: ScaleDecision) -> Any:
    return update(table).where(table.c.id == decision.id, table.c.version == decision.version)


def _scaling_conflict(pool: str) -> Conflict:
    return Conflict(f"another controller has taken over scaling of pool '{pool}'", code="scaling_taken")


def _serialize_removals(going: Mapping[str, PendingRemoval]) -> dict[str, Any]:
    return {
        name: {
            "since": each.since.isoformat(),
            "worker_id": each.worker_id,
            "ours": each.ours,
            "removing": each.removing,
        }
        for name, each in going.items()
    }


def _deserialize_removals(written: Mapping[str, Any]) -> dict[str, PendingRemoval]:
    return {
        name: PendingRemoval(
            since=datetime.fromisoformat(each["since"]),
            worker_id=None if each["worker_id"] is None else WorkerId(each["worker_id"]),
            ours=each["ours"],
            removing=each["removing"],
        )
        for name, each in written.items()
    }


@row_decoder
def _decision_from_row(row: Any) -> ScaleDecision:
    return ScaleDecision(
        id=row.id,
        at=row.at,
        pool=row.pool,
        target=row.target,
        holder=row.holder,
        current=row.current,
        desired=row.desired,
        reason=row.reason,
        outcome=ScaleOutcome(row.outcome),
        inputs=decode_description(row.inputs),
        detail=decode_description(row.detail),
        # An unreadable open decision would block its pool. Without its removals, it ends and stops no worker.
        going=decode_or(_deserialize_removals, row.going, {}),
        version=row.version,
    )
