"""Check and upgrade the database schema.

Every process checks the schema at startup, so Alembic is imported only when an upgrade is needed.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from sqlalchemy import Connection, inspect, text

from oah.adapters.sql.db.database import Database
from oah.errors import Broken

if TYPE_CHECKING:
    from alembic.config import Config

MIGRATIONS = Path(__file__).with_name("migrations")
_VERSION_TABLE = "alembic_version"


def migrate(database: Database) -> None:
    """Upgrade the schema to the latest revision if needed. Raises `Broken` if it is from a newer release."""
    with database.migration_transaction() as connection:
        if not check_schema_current(connection):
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
    if not inspect(connection).has_table(_VERSION_TABLE):
        return None
    found = connection.execute(text(f"SELECT version_num FROM {_VERSION_TABLE}")).scalar()
    return None if found is None else str(found)


def _upgrade(connection: Connection) -> None:
    from alembic import command  # noqa: PLC0415

    configuration = alembic_configuration()
    configuration.attributes["connection"] = connection
    command.upgrade(configuration, "head")


def alembic_configuration() -> Config:
    """Build the Alembic configuration for the packaged migrations."""
    from alembic.config import Config  # noqa: PLC0415

    configuration = Config()
    configuration.set_main_option("script_location", str(MIGRATIONS).replace("%", "%%"))
    return configuration
