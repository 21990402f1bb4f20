"""`oah blobs`: move blobs to another store."""

from __future__ import annotations

import click

from oah.cli.connection import Connection, pass_connection
from oah.cli.direct import direct_store
from oah.cli.output import emit_json, json_option


@click.group()
def blobs() -> None:
    """Manage the storage of recordings, outputs and session archives."""


@blobs.command()
@click.argument("destination")
@json_option
@pass_connection
def copy(connection: Connection, /, destination: str, *, as_json: bool) -> None:
    """Copy all blobs from the configured store to another one.

    DESTINATION is s3://BUCKET/PREFIX, database:// or a directory. Blobs that are already there with the same size are
    skipped, and nothing is deleted. Run this with the settings of the API.
    """
    from oah.bootstrap.blobs import open_blobs, open_blobs_at
    from oah.services.maintenance.blob_copy import copy_blobs

    with direct_store(connection.settings) as store:
        copied = copy_blobs(open_blobs(connection.settings, store), open_blobs_at(destination, store))
    if as_json:
        emit_json({"copied": copied})
    else:
        click.echo(f"copied {copied} blob(s)")
