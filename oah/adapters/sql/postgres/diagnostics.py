"""Read the PostgreSQL server facts that `oah doctor` evaluates."""

from sqlalchemy import Connection, text

SETTINGS = ("server_version", "server_encoding", "fsync", "synchronous_commit", "max_connections", "statement_timeout")

# Superusers can also use the reserved slots.
CONNECTIONS = """
SELECT (SELECT count(*) FROM pg_stat_activity WHERE datid IS NOT NULL AND usesysid IS NOT NULL) AS used,
  current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
    - coalesce(current_setting('reserved_connections', true)::int, 0) AS allowed
"""

# Each of these keeps vacuum from removing dead rows. Other roles' start times are NULL without pg_read_all_stats.
OLDEST_SNAPSHOT = text("""
SELECT holder, remedy, transactions, coalesce(extract(epoch FROM clock_timestamp() - since)::bigint, 0) AS seconds
FROM (
  SELECT format('the transaction of pid %s (user %s, application %L, %s)',
      pid, usename, application_name, coalesce(state, 'state hidden')) AS holder,
    format('SELECT pg_terminate_backend(%s)', pid) AS remedy,
    greatest(age(backend_xmin), age(backend_xid)) AS transactions, xact_start AS since, backend_xid IS NOT NULL AS wrote
  FROM pg_stat_activity
  WHERE pid <> pg_backend_pid() AND usename IS NOT NULL
    AND (datname = current_database() OR datname IS NULL OR backend_xid IS NOT NULL)
  UNION ALL
  SELECT format('the prepared transaction %L (user %s)', gid, owner), format('ROLLBACK PREPARED %L', gid),
    age(transaction), prepared, true
  FROM pg_prepared_xacts
  UNION ALL
  SELECT format('the replication slot %L', slot_name), format('SELECT pg_drop_replication_slot(%L)', slot_name),
    age(xmin), NULL, false
  FROM pg_replication_slots
) holders
WHERE transactions IS NOT NULL ORDER BY transactions DESC, wrote DESC, since LIMIT 1
""")


def read_server_facts(connection: Connection) -> dict[str, str]:
    """Return the server's settings and, as `snapshot_*`, the holder of its oldest snapshot."""
    facts = {name: str(connection.execute(text(f"SHOW {name}")).scalar()) for name in SETTINGS}
    for oldest in connection.execute(OLDEST_SNAPSHOT).mappings():
        facts |= {f"snapshot_{name}": str(value) for name, value in oldest.items()}
    return facts
