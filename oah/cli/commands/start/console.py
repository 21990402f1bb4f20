"""`oah console`: open the web console."""

import sys
from urllib.parse import urlencode
lazy import webbrowser

import click

from oah.cli.server_access.connection import Connection, pass_connection
from oah.cli.server_access.needs import Need, needs
from oah.runtime.project_data import find_project
from oah.runtime.running_stack import read_published_settings
lazy from oah.cli.commands.start.local_profiles import InstalledAgents
lazy from oah.cli.data.placement import find_private_data_dir


@click.command()
@click.option("--no-open", is_flag=True, help="Print the link without starting a browser.")
@needs(Need.NEW_DATA | Need.STATUS | Need.WORKERS)
@pass_connection
def console(connection: Connection, /, *, no_open: bool) -> None:
    """Open the web console, signed in.

    The printed link works once, within five minutes, and grants the permissions of your API key. Without a server, this
    opens the project's private one, which then stays for an idle hour.
    """
    code = connection.client.create_login_code()["code"]
    link = f"{connection.url}/console/" + (f"#/login?code={code}" if code else "")
    project = _describe_project(connection) if code else {}
    project_link = f"{link}&{urlencode(project, safe='/,')}" if project else link
    click.echo(project_link if sys.stdout.isatty() else link)  # A script may read the code from the link's end.
    if not no_open and not webbrowser.open(project_link):
        click.echo("No browser was found. Open the link within five minutes.", err=True)


def _describe_project(connection: Connection) -> dict[str, str]:
    """Name the project if the server is its own. A private server has no workers yet, so also name its agents."""
    project = {"project": str(find_project())}
    if connection.is_private:
        installed = InstalledAgents(find_private_data_dir())
        names = filter(installed.passes_check, installed.list_installed())
        return {**project, "agents": ",".join(names)}
    return project if read_published_settings(connection.data_dir).get("api_url") == connection.url else {}
