"""Build the missing lookup indexes without blocking writes.

A concurrent build cannot run in a transaction. Behind a pooler, it therefore gets none of OAH's settings, including
the search path. Every name is resolved in a transaction first, and the build uses only qualified names.
"""

import logging
from contextlib import closing
from typing import Any

from psycopg.sql import SQL, Composed, Identifier, Literal

from oah.adapters.sql.lookup_indexes import LOOKUP_INDEXES
from oah.adapters.sql.postgres.connections import BoundedConnection, Connector

log = logging.getLogger(__name__)

_LOCK = 0x0A4_1DE5
_SCHEMA = SQL("""
SELECT nspname FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
WHERE pg_class.oid = 'dispatch_epochs'::regclass
""")
_VALID_INDEXES = SQL("""
SELECT relname FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid
JOIN pg_namespace ON pg_namespace.oid = relnamespace WHERE indisvalid AND nspname = {}
""")
_IS_BUILDING = SQL("""
SELECT 1 FROM pg_stat_progress_create_index
WHERE datname = current_database() AND relid IN ('sessions'::regclass, 'runs'::regclass)
""")


def build_lookup_indexes(connector: Connector) -> bool:
    """Build the indexes, and return whether all exist. That is false while another process is building one."""
    with closing(connector.open_for_migration()) as guard:
        guard.begin()
        [(schema,)] = _query(guard, _SCHEMA)
        if not _list_missing(guard, schema):
            return True
        # A transaction holds the lock, because a pooler does not keep a session. Waiting for the lock would deadlock:
        # a concurrent build waits for every older statement.
        [(is_locked,)] = _query(guard, SQL("SELECT pg_try_advisory_xact_lock({})").format(_LOCK))
        # The server continues the build of a client that was killed.
        if not is_locked or _query(guard, _IS_BUILDING):
            return False
        _build(connector, schema, _list_missing(guard, schema))
    return True


def _build(connector: Connector, schema: str, names: list[str]) -> None:
    with closing(connector.open_for_migration()) as builder:
        builder.autocommit = True
        qualifier = Identifier(schema).as_string(builder)
        for name in names:
            log.info("building the index %s", name)
            # An interrupted build leaves an invalid index.
            builder.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {qualifier}.{name}".encode())
            builder.execute(f"CREATE INDEX CONCURRENTLY {name} ON {qualifier}.{LOOKUP_INDEXES[name]}".encode())
        builder.execute(f"ANALYZE {qualifier}.sessions, {qualifier}.runs".encode())


def _list_missing(guard: BoundedConnection, schema: str) -> list[str]:
    valid = {name for (name,) in _query(guard, _VALID_INDEXES.format(Literal(schema)))}
    return [name for name in LOOKUP_INDEXES if name not in valid]


def _query(guard: BoundedConnection, statement: SQL | Composed) -> list[Any]:
    """Run a statement that has no parameters, and return its rows.

    A statement with parameters would keep its snapshot open, and an index build would wait for that snapshot.
    """
    return guard.execute(statement).fetchall()
