"""Remove the values of deleted rows from PostgreSQL's statistics, which any reader of a table sees in `pg_stats`.

`ANALYZE` replaces them, except in a table that has become empty. There, only a change of a column's type drops its
statistics. The type stays the same, so no row is rewritten, and an empty table's indexes take no time to build.
"""

import time
from collections.abc import Sequence
from contextlib import closing
from datetime import timedelta

from psycopg.sql import SQL, Identifier, Literal

from oah.adapters.sql.postgres.connections import BoundedConnection, Connector

_LOCK_WAIT_MS = 200
"""Other statements on a table wait behind a request for its exclusive lock."""
_ANALYZED_TABLES = SQL("""
SELECT relname, pg_has_role(relowner, 'USAGE')
FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
WHERE relname = ANY({}) AND pg_table_is_visible(pg_class.oid)
  AND EXISTS (SELECT FROM pg_stats WHERE schemaname = nspname AND tablename = relname)
""")
# The type of a column that a trigger or a view uses cannot change.
_STALE_COLUMNS = SQL("""
SELECT a.attname, format_type(atttypid, atttypmod), nullif(attcollation, 0)::regcollation::text
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_attribute a ON attrelid = c.oid
JOIN pg_stats s ON (schemaname, tablename, s.attname) = (nspname, relname, a.attname)
WHERE c.oid = {}::regclass AND reltuples = 0 AND (most_common_vals IS NOT NULL OR histogram_bounds IS NOT NULL)
  AND atttypid IN ('text'::regtype, 'jsonb'::regtype, 'bytea'::regtype)
  AND NOT EXISTS (
    SELECT FROM pg_depend WHERE (refobjid, refobjsubid) = (c.oid, attnum)
      AND classid IN ('pg_trigger'::regclass, 'pg_rewrite'::regclass)
  )
  AND NOT EXISTS (
    SELECT FROM pg_constraint WHERE contype = 'f'
      AND (conrelid = c.oid AND attnum = ANY(conkey) OR confrelid = c.oid AND attnum = ANY(confkey))
  )
""")


def refresh_statistics(connector: Connector, tables: Sequence[str], timeout: timedelta) -> str | None:
    """Make the statistics of `tables` describe only their current rows, or return a warning if the role may not."""
    deadline = time.monotonic() + timeout.total_seconds()
    with closing(connector.open_for_migration()) as connection:
        connection.begin()
        analyzed = connection.execute(_ANALYZED_TABLES.format(Literal(list(tables)))).fetchall()
        connection.commit()
        for table in (name for name, is_owner in analyzed if is_owner):
            _refresh_table(connection, table, milliseconds=max(int((deadline - time.monotonic()) * 1000), 1))
    if others := sorted(name for name, is_owner in analyzed if not is_owner):
        return f"pg_stats may still show deleted rows; run ANALYZE as the owner of the tables {', '.join(others)}"
    return None


def _refresh_table(connection: BoundedConnection, table: str, *, milliseconds: int) -> None:
    connection.begin()
    connection.execute(SQL("SET LOCAL statement_timeout = {}").format(milliseconds))
    connection.execute(SQL("ANALYZE {}").format(Identifier(table)))
    changes = [
        SQL("ALTER COLUMN {} TYPE {}").format(Identifier(name), SQL(f"{kind} COLLATE {order}" if order else kind))
        for name, kind, order in connection.execute(_STALE_COLUMNS.format(Literal(table))).fetchall()
    ]
    if changes:
        connection.execute(SQL("SET LOCAL lock_timeout = {}").format(_LOCK_WAIT_MS))
        connection.execute(SQL("ALTER TABLE {} {}").format(Identifier(table), SQL(", ").join(changes)))
    connection.commit()
