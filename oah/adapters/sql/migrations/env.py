"""Alembic environment that runs all migrations in one transaction on the supplied connection."""

from alembic import context

from oah.adapters.sql.migrate import VERSION_TABLE
from oah.adapters.sql.schema.runs import metadata

context.configure(
    connection=context.config.attributes["connection"],
    target_metadata=metadata,
    version_table=VERSION_TABLE,
    render_as_batch=True,
    transactional_ddl=False,  # the caller's transaction holds the lock and covers the steps and the version row
)
context.run_migrations()
