"""`oah console`: open the web console."""

from __future__ import annotations

import click

from oah.cli.connection import Connection, pass_connection


@click.command()
@click.option("--no-open", is_flag=True, help="Print the link without starting a browser.")
@pass_connection
def console(connection: Connection, /, *, no_open: bool) -> None:
    """Open the web console, signed in.

    The printed link works once, within five minutes, and grants the permissions of your API key. Without a server, this
    opens the project's private one, which then stays for an idle hour.
    """
    import webbrowser

    code = connection.client.create_login_code()["code"]
    link = f"{connection.url}/console/" + (f"#/login?code={code}" if code else "")
    click.echo(link)
    if not no_open and not webbrowser.open(link):
        click.echo("No browser was found. Open the link within five minutes.", err=True)
