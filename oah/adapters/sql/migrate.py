"""Check and upgrade the database schema.

Every process checks the schema at startup, so Alembic is imported only when an upgrade is needed.

The revision is kept in OAH's own table, because `alembic_version` may belong to another application. Release 0.1.0 kept
it there. That row is adopted and never changed, so processes of 0.1.0 can still start on an upgraded database.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from sqlalchemy import Connection, inspect, text

from oah.adapters.sql.db.database import Database
from oah.adapters.sql.db.errors import is_lock_conflict
from oah.errors import Broken, Unavailable

if TYPE_CHECKING:
    from alembic.config import Config

MIGRATIONS = Path(__file__).with_name("migrations")
VERSION_TABLE = "oah_schema_version"
_LEGACY_VERSION_TABLE = "alembic_version"
_LOCK_RETRIES = 5


def migrate(database: Database) -> None:
    """Upgrade the schema to the latest revision if needed. Raises `Broken` if it is from a newer release."""
    for _ in range(_LOCK_RETRIES):
        try:
            return _migrate_once(database)
        except Unavailable as error:
            if not is_lock_conflict(error):
                raise
    return _migrate_once(database)


def _migrate_once(database: Database) -> None:
    with database.migration_transaction() as connection:
        if not check_schema_current(connection) or not inspect(connection).has_table(VERSION_TABLE):
            _upgrade(connection)


def check_schema_current(connection: Connection) -> bool:
    """Return whether the schema is at the latest revision.

    Raises `Broken` if this release does not know its revision.
    """
    current, known = _read_current_revision(connection), list_revisions()
    if current is not None and current not in known:
        raise Broken(
            f"the database has schema {current}, which this release does not know",
            code="schema_too_new",
            hint="run the release that wrote it, or a newer one",
        )
    return current == known[-1]


def read_schema_versions(connection: Connection) -> dict[str, str]:
    """Return this release's revision as `schema_wanted` and the database's, if any, as `schema`."""
    current = _read_current_revision(connection)
    return {"schema_wanted": list_revisions()[-1]} | ({} if current is None else {"schema": current})


def list_revisions() -> tuple[str, ...]:
    """Return the known revisions, oldest first, parsed from file names such as `v0001_description.py`."""
    return tuple(sorted(path.stem[1:].partition("_")[0] for path in (MIGRATIONS / "versions").glob("v*.py")))


def _read_current_revision(connection: Connection) -> str | None:
    has_table = inspect(connection).has_table
    if has_table(VERSION_TABLE):
        table = VERSION_TABLE
    elif has_table("dispatch_epochs") and has_table(_LEGACY_VERSION_TABLE):
        table = _LEGACY_VERSION_TABLE
    else:
        return None
    found = connection.execute(text(f"SELECT version_num FROM {table}")).scalar()
    return None if found is None else str(found)


def _upgrade(connection: Connection) -> None:
    from alembic import command  # noqa: PLC0415

    configuration = alembic_configuration()
    configuration.attributes["connection"] = connection
    if (current := _read_current_revision(connection)) is not None:
        command.stamp(configuration, current)
    command.upgrade(configuration, "head")


def alembic_configuration() -> Config:
    """Build the Alembic configuration for the packaged migrations."""
    from alembic.config import Config  # noqa: PLC0415

    configuration = Config()
    configuration.set_main_option("script_location", str(MIGRATIONS).replace("%", "%%"))
    return configuration
