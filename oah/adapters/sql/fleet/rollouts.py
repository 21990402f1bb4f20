"""Store rolling restarts.

Each is one row, updated by compare-and-set in the same transaction as its worker commands.
"""

from collections.abc import Mapping, Sequence
from dataclasses import fields
from datetime import UTC, datetime, timedelta
from typing import Any

from sqlalchemy import Connection, select, update

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.columns import now
from oah.adapters.sql.db.decoding import decode_readable, row_decoder
from oah.adapters.sql.db.documents import Document
from oah.adapters.sql.db.pagination import fetch_page
from oah.adapters.sql.db.text import require_storable, sanitize_optional_text
from oah.adapters.sql.db.transaction import Repository
from oah.adapters.sql.fleet.commands import insert_worker_command
from oah.adapters.sql.schema.fleet import rollouts as table
from oah.core.model.fleet.drain import parse_drain_options
from oah.core.model.fleet.rollout import Member, Rollout, RolloutRules, RolloutState, Stage
from oah.core.model.ids import WorkerId
from oah.core.model.stored import AnyKey, Shape, list_fields
from oah.errors import Conflict, NotFound
from oah.ports.store.fleet.rollouts import NewWorkerCommand
from oah.ports.store.protocol import Page

_TIMESTAMP_FIELDS = ("since", "told_at", "gone_at")
_MAX_ERROR_CHARS = 2_000


class RolloutRepository(Repository):
    """Stores the rolling restarts of worker pools. Implements `RolloutStore`, which documents the methods."""

    def create_rollout(
        self, rollout_id: str, pool: str, members: Sequence[Member], rules: RolloutRules, *, by: str, reason: str | None
    ) -> Rollout:
        # A unique index allows one open rollout for each pool.
        require_storable(pool=pool, by=by)
        row = {
            "id": rollout_id,
            "pool": pool,
            "batch": rules.batch,
            "arguments": _serialize_rules(rules),
            "members": _serialize_members(members),
            "reason": sanitize_optional_text(reason),
            "created_by": by,
        }
        with self._transaction() as transaction:
            connection = transaction.connection
            values = {**row, "created_at": now(), "updated_at": now()}
            statement = transaction.upsert(table).values(**values).on_conflict_do_nothing().returning(table.c.id)
            if connection.execute(statement).first() is None:
                raise Conflict(
                    f"a rollout of pool '{pool[:80]}' is already in progress",
                    code="rollout_open",
                    hint="`oah rollout list` shows it, `oah rollout abort` ends it",
                )
            data = {"rollout_id": rollout_id, "workers": len(members), "reason": row["reason"]}
            write_audit_entries(connection, [build_audit_entry(by, "rollout.started", pool, data)])
            return _get_rollout(connection, rollout_id)

    def get_rollout(self, rollout_id: str) -> Rollout:
        with self._database.read() as connection:
            return _get_rollout(connection, rollout_id)

    def list_rollouts(self, *, pool: str | None = None, cursor: str | None = None, limit: int = 100) -> Page[Rollout]:
        statement = select(table)
        if pool is not None:
            statement = statement.where(table.c.pool == pool)
        with self._database.read() as connection:
            return fetch_page(
                connection,
                statement,
                table,
                _rollout_from_row,
                lambda one: (one.created_at, one.id),
                cursor=cursor,
                limit=limit,
            )

    def list_open_rollouts(self) -> list[Rollout]:
        statement = select(table).where(table.c.ended_at.is_(None)).order_by(table.c.created_at, table.c.id)
        with self._database.read() as connection:
            return decode_readable(_rollout_from_row, connection.execute(statement))

    def save_rollout(self, rollout: Rollout, orders: Sequence[NewWorkerCommand], *, by: str) -> bool:
        changed = {
            "state": rollout.state.value,
            "error": None if rollout.error is None else rollout.error[:_MAX_ERROR_CHARS],
            "revision": rollout.revision + 1,
            "updated_at": now(),
        }
        if not rollout.state.is_active:
            changed["ended_at"] = now()
        members = _serialize_members(rollout.members)
        shape = Shape(AnyKey(), dict.fromkeys(members, Shape({*list_fields(Member), "number"})))
        with self._database.write() as connection:
            changed["members"] = Document(table.c.members, shape).over_row(connection, {"id": rollout.id}, members)
            updated = connection.execute(
                update(table)
                .where(table.c.id == rollout.id, table.c.revision == rollout.revision, table.c.ended_at.is_(None))
                .values(**changed)
            )
            if not updated.rowcount:
                return False
            for order in orders:
                data = None if order.drain is None else order.drain.to_payload()
                insert_worker_command(connection, order.worker_id, order.kind, by=by, data=data)
            if not rollout.state.is_active:
                data = {"rollout_id": rollout.id, "error": changed["error"]}
                write_audit_entries(
                    connection, [build_audit_entry(by, f"rollout.{rollout.state.value}", rollout.pool, data)]
                )
        return True


def _get_rollout(connection: Connection, rollout_id: str) -> Rollout:
    row = connection.execute(select(table).where(table.c.id == rollout_id)).first()
    if row is None:
        raise NotFound(f"rollout {rollout_id[:80]} not found")
    return _rollout_from_row(row)


def _serialize_rules(rules: RolloutRules) -> dict[str, Any]:
    return {
        "drain": rules.drain.to_payload(),
        "settle_ms": round(rules.settle.total_seconds() * 1000),
        "health_ms": round(rules.health.total_seconds() * 1000),
        "version": rules.version,
    }


def _serialize_members(members: Sequence[Member]) -> dict[str, Any]:
    """Serialize members by worker ID, each with its index because JSONB does not preserve key order."""
    return {member.worker_id: {"number": number, **_serialize_member(member)} for number, member in enumerate(members)}


def _serialize_member(member: Member) -> dict[str, Any]:
    document = {each.name: getattr(member, each.name) for each in fields(member) if each.name != "worker_id"}
    for name in _TIMESTAMP_FIELDS:
        timestamp: datetime | None = document[name]
        document[name] = None if timestamp is None else timestamp.astimezone(UTC).isoformat(timespec="microseconds")
    return {**document, "profiles": list(member.profiles), "stage": member.stage.value}


def _deserialize_member(worker_id: str, stored: Mapping[str, Any]) -> Member:
    timestamps = {
        name: None if stored.get(name) is None else datetime.fromisoformat(stored[name]) for name in _TIMESTAMP_FIELDS
    }
    rest = {
        each.name: stored[each.name]
        for each in fields(Member)
        if each.name in stored and each.name not in _TIMESTAMP_FIELDS
    }
    return Member(
        **{
            **rest,
            **timestamps,
            "worker_id": WorkerId(worker_id),
            "profiles": tuple(stored["profiles"]),
            "stage": Stage(stored["stage"]),
        }
    )


@row_decoder
def _rollout_from_row(row: Any) -> Rollout:
    document, members = row.arguments, row.members
    rules = RolloutRules(
        batch=row.batch,
        drain=parse_drain_options(document.get("drain", {})),
        settle=timedelta(milliseconds=document["settle_ms"]),
        health=timedelta(milliseconds=document["health_ms"]),
        version=document.get("version"),
    )
    ordered = sorted(members.items(), key=lambda each: int(each[1]["number"]))
    return Rollout(
        id=row.id,
        pool=row.pool,
        rules=rules,
        members=tuple(_deserialize_member(worker_id, member_data) for worker_id, member_data in ordered),
        created_by=row.created_by,
        created_at=row.created_at,
        updated_at=row.updated_at,
        state=RolloutState(row.state),
        reason=row.reason,
        error=row.error,
        ended_at=row.ended_at,
        revision=row.revision,
    )
