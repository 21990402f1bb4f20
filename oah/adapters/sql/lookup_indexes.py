"""Define the PostgreSQL indexes that are built while OAH runs.

A migration is one transaction, so an index that it builds blocks writes to its table. These indexes are built
concurrently instead. They only make queries faster, so no process waits for them. Never change a definition: add an
index with a new name.
"""

from typing import Any

from sqlalchemy import Connection, Select, select

HAS_FILE_WARNINGS = """CAST(home AS TEXT) LIKE '%"warnings":%'"""
HAS_LABELS = "labels <> '{}'"
NAMED_PERSON = "'key:%:%'"
"""The LIKE pattern of the actor of a person whom a key has named."""
ID_SUFFIX_LENGTH = 4
"""The length of the shortest abbreviation of an ID."""
CWD_SUFFIX_LENGTH = 200
"""How much of the end of a session's `cwd` is indexed. A whole path can be too long for an index entry."""

LOOKUP_INDEXES = {
    "ix_sessions_watched": "sessions (workspace_id, created_at) WHERE labels ? 'oah.repository'",
    "ix_sessions_file_warnings": f"sessions (workspace_id, created_at) WHERE {HAS_FILE_WARNINGS}",
    "ix_sessions_cwd": f"sessions (right(cwd, {CWD_SUFFIX_LENGTH})) WHERE cwd IS NOT NULL",
    # Without `fastupdate`, a lookup has no list of pending entries to scan.
    "ix_sessions_labels": f"sessions USING gin (labels) WITH (fastupdate = off) WHERE {HAS_LABELS}",
    "ix_sessions_id_suffix": f"sessions (right(id, {ID_SUFFIX_LENGTH}))",
    "ix_runs_id_suffix": f"runs (right(id, {ID_SUFFIX_LENGTH}))",
    "ix_sessions_named": f'sessions (actor COLLATE "C") WHERE actor LIKE {NAMED_PERSON}',
    "ix_runs_named": f'runs (actor COLLATE "C") WHERE actor LIKE {NAMED_PERSON}',
    # A key's history and its erasure need these on SQLite too, where a migration creates them.
    "ix_sessions_key": "sessions (caller_key, workspace_id) WHERE caller_key IS NOT NULL",
    "ix_sessions_forked_from": "sessions ((home ->> 'forked_from')) WHERE home ->> 'forked_from' IS NOT NULL",
    "ix_sessions_restart_of": "sessions ((options ->> 'restart_of')) WHERE options ->> 'restart_of' IS NOT NULL",
    "ix_dead_letters_session_id": "dead_letters (session_id) WHERE session_id IS NOT NULL",
    "ix_idempotency_keys_run_id": "idempotency_keys (run_id)",
    "ix_worker_commands_run_id": "worker_commands (run_id) WHERE run_id IS NOT NULL",
    "ix_audit_conversation": "audit (conversation) WHERE conversation IS NOT NULL",
}
"""The definition of each index. It starts with the table's name, which the builder qualifies with the schema."""


def create_lookup_indexes(connection: Connection) -> None:
    """Create the indexes in the transaction that has created their tables."""
    for name, definition in LOOKUP_INDEXES.items():
        connection.exec_driver_sql(f"CREATE INDEX {name} ON {definition}", execution_options={"no_parameters": True})


def read_first_matches(connection: Connection, query: Select[Any], limit: int) -> list[str]:
    """Return the first column of up to `limit` rows, for a query that usually matches few rows.

    The query is materialized first. With a plain LIMIT, PostgreSQL would scan the table in the hope of early matches.
    """
    matches = query.cte("matches").prefix_with("MATERIALIZED", dialect="postgresql")
    return list(connection.scalars(select(matches).limit(limit)))
