"""`oah down`: stop this project's server."""

from __future__ import annotations

import click

from oah.cli.commands.start.private_server import report_nearby_project
from oah.cli.connection import Connection, pass_connection
from oah.cli.data.placement import find_private_data_dir
from oah.cli.data.users import stop_server
from oah.cli.supervisor.control import SupervisorLink


@click.command()
@pass_connection
def down(connection: Connection, /) -> None:
    """Stop this project's local server.

    This is `oah up`, or the private server that `oah exec` has left. A private server first lets running commands
    finish, and returns detached runs to their queues. Sessions and results are kept.
    """
    data_dir = find_private_data_dir()
    link = SupervisorLink.connect(connection.data_dir) or SupervisorLink.connect(data_dir)
    if link is None:
        click.echo(f"found no server to stop in {data_dir}", err=True)
        report_nearby_project()
        return
    click.echo(f"stopping the server at {link.url}", err=True)
    stop_server(link)
