"""Find objects by a prefix or suffix of their ID."""

from sqlalchemy import func, select

from oah.adapters.sql.db.transaction import Repository
from oah.adapters.sql.lookup_indexes import ID_SUFFIX_LENGTH, read_first_matches
from oah.adapters.sql.schema.fleet import rollouts
from oah.adapters.sql.schema.maintenance import jobs, webhooks
from oah.adapters.sql.schema.runs import api_keys, runs, sessions
from oah.core.model.ids import WorkspaceId
from oah.ports.store.sessions.short_ids import IdKind

_TABLES = {
    IdKind.RUN: runs,
    IdKind.SESSION: sessions,
    IdKind.JOB: jobs,
    IdKind.WEBHOOK: webhooks,
    IdKind.ROLLOUT: rollouts,
    IdKind.KEY: api_keys,
}


class ShortIdRepository(Repository):
    """Finds the full IDs that match an abbreviated ID. Implements `ShortIdStore`."""

    def find_ids(
        self, kind: IdKind, workspace_id: WorkspaceId | None, *, prefix: str, suffix: str | None, limit: int
    ) -> list[str]:
        table = _TABLES[kind]
        matches = table.c.id.startswith(prefix, autoescape=True)
        matches &= table.c.id.between(prefix, prefix + "z" * 26)  # Unlike LIKE, a range uses the primary key.
        if suffix is not None:
            has_suffix = table.c.id.endswith(suffix, autoescape=True)
            if self._database.dialect == "postgresql" and len(suffix) >= ID_SUFFIX_LENGTH:
                has_suffix &= func.right(table.c.id, ID_SUFFIX_LENGTH) == suffix[-ID_SUFFIX_LENGTH:]
            matches |= has_suffix
        if workspace_id is not None and "workspace_id" in table.c:
            matches &= table.c.workspace_id == workspace_id
        with self._database.read() as connection:
            return read_first_matches(connection, select(table.c.id).where(matches), limit)
