"""`oah login` and `oah logout`: store the address and key of an API for the CLI and the SDK."""

import os
import re

import click

from oah.cli.errors import print_warning
from oah.cli.parsing.arguments import read_credential
from oah.cli.server_access.connection import RETRIES, Connection, is_local
from oah.errors import NotFound
lazy from oah.cli.commands.start.browser_login import fetch_key
lazy from oah.client import Client
lazy from oah.runtime.credentials import Credentials, credentials_path, load_credentials, save_credentials

_CONSOLE_PAGE = re.compile(r"(?<!/)/console/?(#.*)?$")


@click.command()
@click.argument("url", required=False)
@click.option("--sso", is_flag=True, help="Get an expiring key by signing in with a browser, on any machine.")
@click.option("--workspace", help="With --sso, the workspace to use if you have several. Default: the last one.")
def login(url: str | None, *, sso: bool, workspace: str | None) -> None:
    """Store the address and key of an API.

    The key comes from standard input or a hidden prompt, and is checked first. OAH_API_URL, OAH_API_KEY and an `oah up`
    of the current project take precedence over the login, and `oah exec` stays with a project's own sessions. With
    --sso, URL defaults to that of the last login.
    """
    if workspace is not None and not sso:
        raise click.UsageError("--workspace needs --sso")
    url = load_credentials().url if url is None and sso else url
    if url is None:
        raise click.UsageError("Missing argument 'URL'.")
    url = _locate_api(url)
    if sso:
        workspace = workspace or load_credentials().workspaces.get(url)
    key = fetch_key(url, workspace) if sso else read_credential("API key")
    with Client(url, key, retries=RETRIES) as client:
        identity = client.identity()
    stored = load_credentials()
    save_credentials(
        Credentials(url, {**stored.keys, url: key}, stored.workspaces | ({url: workspace} if workspace else {}))
    )
    click.echo(f"logged in to {url} with the scope {identity['scopes'][-1]}; the key is in {credentials_path()}")
    if sso:
        click.echo(f"you are {identity['name']} until {str(identity['expires_at'])[:16].replace('T', ' ')} UTC")
    if url.startswith("http:") and not is_local(url):
        print_warning("the address does not use HTTPS, so the key and secrets travel unencrypted")
    if (used := Connection().url) != url:
        print_warning(f"commands here still use {used}; pass --url {url}")
    if os.environ.get("OAH_API_KEY", key) != key:
        print_warning("OAH_API_KEY is set and takes precedence over the stored key")


@click.command()
@click.argument("url", required=False)
def logout(url: str | None) -> None:
    """Forget the key of URL, or of the last login."""
    stored = load_credentials()
    url = _locate_api(url) if url else stored.url
    if url not in stored.keys:
        raise NotFound(f"no key is stored for {url or 'a current login'}")
    keys = {address: key for address, key in stored.keys.items() if address != url}
    workspaces = {address: name for address, name in stored.workspaces.items() if address != url}
    save_credentials(Credentials(None if stored.url == url else stored.url, keys, workspaces))
    click.echo(f"logged out of {url}; the key stays valid until it is revoked")


def _locate_api(address: str) -> str:
    """Return the API's URL, also for an address that was copied from the console."""
    return Connection(url=_CONSOLE_PAGE.sub("", address.strip())).url
