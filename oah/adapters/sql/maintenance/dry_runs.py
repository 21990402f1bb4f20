"""Store the items that dry runs have listed. Each new dry run deletes the expired ones."""

from collections.abc import Mapping

from sqlalchemy import Connection, delete, insert, select

from oah.adapters.sql.columns import MICROSECOND, now, now_plus_us
from oah.adapters.sql.db.text import require_storable
from oah.adapters.sql.db.transaction import Repository
from oah.adapters.sql.schema.maintenance import dry_run_items, dry_runs
from oah.errors import NotFound
from oah.ports.store.maintenance.dry_runs import DRY_RUN_LIFETIME, DryRun

_IS_EXPIRED = dry_runs.c.created_at < now_plus_us(-(DRY_RUN_LIFETIME // MICROSECOND))


def insert_dry_run(connection: Connection, dry_run: DryRun) -> None:
    """Insert a dry run without items in the caller's transaction."""
    expired = select(dry_runs.c.id).where(_IS_EXPIRED).with_for_update(skip_locked=True)
    connection.execute(delete(dry_runs).where(dry_runs.c.id.in_(expired)))
    row = {"id": dry_run.id, "action": dry_run.action.value, "workspace_id": dry_run.workspace_id}
    connection.execute(insert(dry_runs).values(**row, created_at=now()))


class DryRunRepository(Repository):
    """Repository for dry runs. Implements `DryRunStore`, which documents the methods."""

    def record(self, dry_run: DryRun, items: Mapping[str, int | None]) -> None:
        rows = [{"dry_run_id": dry_run.id, "subject": each, "position": position} for each, position in items.items()]
        with self._database.write() as connection:
            insert_dry_run(connection, dry_run)
            if rows:
                connection.execute(insert(dry_run_items), rows)

    def require(self, dry_run: DryRun) -> None:
        require_storable(dry_run_id=dry_run.id)
        same = {"id": dry_run.id, "action": dry_run.action.value, "workspace_id": dry_run.workspace_id}
        with self._database.read() as connection:
            if connection.scalar(select(dry_runs.c.id).filter_by(**same).where(~_IS_EXPIRED)) is None:
                raise NotFound(
                    f"{dry_run.id!r} is not a dry run of this action from the last 24 hours, so nothing was changed",
                    code="dry_run_not_found",
                    hint="repeat the dry run, and confirm its result",
                )

    def list_items(self, dry_run: DryRun) -> set[str]:
        self.require(dry_run)
        with self._database.read() as connection:
            return set(connection.scalars(select(dry_run_items.c.subject).filter_by(dry_run_id=dry_run.id)))
