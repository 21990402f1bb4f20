"""Warn a person who names a pool that nothing serves."""

import click

from oah.errors import NotFound, OahError
lazy from oah.cli.server_access.connection import Connection


def warn_about_unknown_pool(connection: Connection, pool: str | None) -> None:
    """Print a warning if the pool has no worker and has never been scaled."""
    if pool and is_unknown_pool(connection, pool):
        click.echo(f"warning: pool '{pool}' has no worker or autoscaler, so runs will wait; check its name", err=True)


def is_unknown_pool(connection: Connection, name: str) -> bool:
    """Return whether the pool has no worker and has never been scaled."""
    try:
        pool = connection.client.pool(name)
    except OahError as error:  # The key may lack the right to read pools, and Redis may be unavailable.
        return isinstance(error, NotFound)
    return not pool["members"] and not pool["decisions"]
