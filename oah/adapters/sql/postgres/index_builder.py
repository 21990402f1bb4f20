"""Build the missing lookup indexes without blocking writes."""

from __future__ import annotations

import logging
from contextlib import closing

from oah.adapters.sql.lookup_indexes import LOOKUP_INDEXES
from oah.adapters.sql.postgres.connections import BoundedConnection, Connector

log = logging.getLogger(__name__)

_LOCK = 0x0A4_1DE5
_IS_VALID = "SELECT 1 FROM pg_index WHERE indexrelid = to_regclass(%s) AND indisvalid"
_IS_BUILDING = """
SELECT 1 FROM pg_stat_progress_create_index
WHERE datname = current_database() AND relid IN ('sessions'::regclass, 'runs'::regclass)
"""


def build_lookup_indexes(connector: Connector) -> bool:
    """Build the indexes, and return whether all exist. That is false while another process is building one."""
    with closing(connector.open_for_migration()) as builder:
        builder.autocommit = True
        if not _list_missing(builder):
            return True
        with closing(connector.open_for_migration()) as guard:
            # A transaction holds the lock, because a pooler does not keep a session. Waiting for it would deadlock:
            # a concurrent build waits for every older statement.
            guard.begin()
            is_locked = guard.execute(f"SELECT pg_try_advisory_xact_lock({_LOCK})".encode()).fetchall()[0][0]
            # The server continues the build of a client that was killed.
            if not is_locked or builder.execute(_IS_BUILDING).fetchone():
                return False
            for name in _list_missing(builder):
                log.info("building the index %s", name)
                # An interrupted build leaves an invalid index.
                builder.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {name}".encode())
                builder.execute(f"CREATE INDEX CONCURRENTLY {name} ON {LOOKUP_INDEXES[name]}".encode())
            builder.execute("ANALYZE sessions, runs")
    return True


def _list_missing(connection: BoundedConnection) -> list[str]:
    return [name for name in LOOKUP_INDEXES if not connection.execute(_IS_VALID, [name]).fetchone()]
