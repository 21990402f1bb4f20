#!/usr/bin/env bash
# Create a database from the same variables as the official PostgreSQL image, then run the command.
set -euo pipefail
if [ "$1" = postgres ] && [ ! -e "$PGDATA/PG_VERSION" ]; then
  initdb --username "${POSTGRES_USER:-postgres}" --pwfile <(echo "$POSTGRES_PASSWORD") --encoding UTF8 --no-sync
  echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
  echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"
fi
exec "$@"
