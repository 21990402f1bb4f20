"""Store cordons that persist across worker restarts."""

from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from sqlalchemy import Select, and_, delete, or_, select

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.columns import MICROSECOND, age_us, now, now_plus_us
from oah.adapters.sql.db.rows import to_datetime, to_optional_datetime
from oah.adapters.sql.db.text import require_storable
from oah.adapters.sql.db.transaction import Repository
from oah.adapters.sql.fleet.commands import insert_worker_command
from oah.adapters.sql.schema.fleet import worker_cordons as table
from oah.core.model.fleet.cordon import Cordon
from oah.core.model.fleet.worker import WorkerReport
from oah.core.model.ids import WorkerId
from oah.ports.store.fleet.commands import PERSISTENT_CORDON_KEY, CommandKind

IN_EFFECT = or_(table.c.until.is_(None), table.c.until > now())


class CordonRepository(Repository):
    """Repository for persistent worker cordons. Implements `CordonStore`, which documents the methods."""

    def cordon_workers(self, workers: Sequence[WorkerReport], *, duration: timedelta | None, by: str) -> None:
        # Rows are written in primary key order. Expired cordons are deleted too.
        require_storable(by=by)
        us = None if duration is None else duration // MICROSECOND
        command_data = (
            {PERSISTENT_CORDON_KEY: True}
            if duration is None
            else {PERSISTENT_CORDON_KEY: True, "for_ms": duration // timedelta(milliseconds=1)}
        )
        with self._transaction() as transaction:
            transaction.connection.execute(delete(table).where(table.c.until <= now()))
            for each in sorted(workers, key=lambda worker: (worker.host, worker.name)):
                changed = {
                    "pool": each.pool,
                    "worker_id": each.id,
                    "by": by,
                    "at": now(),
                    "until": None if us is None else now_plus_us(us),
                }
                statement = transaction.upsert(table).values(host=each.host, name=each.name, **changed)
                transaction.connection.execute(
                    statement.on_conflict_do_update(index_elements=["host", "name"], set_=changed)
                )
                insert_worker_command(transaction.connection, each.id, CommandKind.CORDON, by=by, data=command_data)

    def uncordon_workers(self, workers: Sequence[WorkerReport], gone: Sequence[Cordon] = (), *, by: str) -> None:
        # The deletion and the commands commit together, so a worker that gets the command finds no cordon.
        require_storable(by=by)
        worker_keys = {(each.host, each.name) for each in workers} | {(each.host, each.name) for each in gone}
        with self._database.write() as connection:
            for host, name in sorted(worker_keys):
                connection.execute(delete(table).where(table.c.host == host, table.c.name == name))
            for each in workers:
                insert_worker_command(connection, each.id, CommandKind.UNCORDON, by=by)
            write_audit_entries(
                connection, [build_audit_entry(by, f"worker.{CommandKind.UNCORDON}", each.worker_id) for each in gone]
            )

    def get_cordon(self, host: str, name: str) -> Cordon | None:
        with self._database.read() as connection:
            statement = _select_active_cordons().where(and_(table.c.host == host, table.c.name == name))
            row = connection.execute(statement).first()
        return None if row is None else _cordon_from_row(row)

    def list_cordons(self, pool: str | None = None) -> list[Cordon]:
        statement = _select_active_cordons().order_by(table.c.name, table.c.host)
        if pool is not None:
            statement = statement.where(table.c.pool == pool)
        with self._database.read() as connection:
            return [_cordon_from_row(row) for row in connection.execute(statement)]


def _select_active_cordons() -> Select[Any]:
    return select(table, age_us(table.c.until).label("over")).where(IN_EFFECT)


def _cordon_from_row(row: Any) -> Cordon:
    return Cordon(
        host=row.host,
        name=row.name,
        pool=row.pool,
        worker_id=WorkerId(row.worker_id),
        by=row.by,
        at=to_datetime(row.at),
        until=to_optional_datetime(row.until),
        left=None if row.over is None else timedelta(microseconds=max(-int(row.over), 0)),
    )
