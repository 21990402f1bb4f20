"""`oah down`: stop this project's servers."""

from functools import partial

import click

from oah.cli.commands.start.private_server import report_nearby_project
from oah.cli.data.placement import find_private_data_dir
from oah.cli.data.users import has_workers, stop_servers
from oah.cli.preloader.link import stop_preloader
from oah.cli.server_access.connection import Connection, pass_connection
from oah.cli.server_access.needs import Need, needs
from oah.errors import Conflict


@click.command()
@needs(Need.LOCAL_SERVERS)
@pass_connection
def down(connection: Connection, /) -> None:
    """Stop this project's local servers.

    These are `oah up` and the private servers that `oah exec` has left. A private server first lets running commands
    finish, and returns detached runs to their queues. Sessions and results are kept. The preloader, which lets the
    servers of all projects start faster, also ends.
    """
    data_dir = find_private_data_dir()
    announce = partial(click.echo, err=True)
    stopped = [stop_servers(each, announce) for each in dict.fromkeys((connection.data_dir, data_dir))]
    if stop_preloader():
        announce("stopped the preloader")
    if not any(stopped):
        if has_workers(connection.data_dir):
            raise Conflict(
                f"a worker that `oah up` did not start is using {connection.data_dir}, so nothing was stopped",
                hint="stop oah-api, oah-controller and oah-worker where you started them, for example with `kill`",
            )
        click.echo(f"found no server to stop in {data_dir}", err=True)
        report_nearby_project()
