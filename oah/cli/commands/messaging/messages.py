"""`oah message`: trace message delivery."""

import click

from oah.cli.display.output import emit_json, format_cell, json_option
from oah.cli.server_access.connection import Connection, pass_connection


@click.group()
def message() -> None:
    """Trace message delivery."""


@message.command()
@click.argument("message_id", metavar="MESSAGE")
@json_option
@pass_connection
def trace(connection: Connection, /, message_id: str, *, as_json: bool) -> None:
    """Show a message's delivery history with timestamps."""
    found = connection.client.trace_message(message_id)
    if as_json:
        emit_json(found)
        return
    width = max((len(hop["hop"]) for hop in found["hops"]), default=0)
    for hop in found["hops"]:
        details = " ".join(f"{name}={format_cell(value)}" for name, value in hop["data"].items() if value is not None)
        click.echo(f"{hop['at']}  {hop['hop'].ljust(width)}  {details}".rstrip())
