"""`oah secret`: manage a workspace's secrets."""

from collections.abc import Sequence

import click

from oah.cli.display.output import Column, emit_json, field, format_age, json_option, print_list
from oah.cli.parsing.arguments import read_credential, workspace_option
from oah.cli.server_access.connection import Connection, pass_connection
from oah.cli.server_access.needs import Need, needs
lazy from oah.core import documents

_COLUMNS: Sequence[Column[documents.Secret]] = (
    ("SECRET", field("name")),
    ("UPDATED", lambda item: format_age(item.get("updated_at"))),
    ("BY", field("updated_by")),
    ("ENCRYPTION KEY", field("key_id")),
    ("ORIGIN", field("origin")),
)


@click.group()
def secret() -> None:
    """Manage secrets for agents."""


@secret.command("set", context_settings={"allow_extra_args": True})
@click.argument("name")
@click.option("--origin", metavar="URL", help="Keep the value from agents, and send it only to this origin.")
@workspace_option
@json_option
@needs(Need.NEW_DATA)
@pass_connection
def set_(connection: Connection, /, name: str, *, origin: str | None, workspace: str | None, as_json: bool) -> None:
    """Create or replace a secret.

    The value comes from standard input or a hidden prompt. Sessions get it with their next run. A new value keeps
    the secret's origin.
    """
    if "=" in name or click.get_current_context().args:
        raise click.UsageError("pass only the name, and give the value on standard input or at the prompt")
    connection.require_one_server()
    value = read_credential(f"Value of {name}")
    stored = connection.client.set_secret(name, value, workspace=workspace, origin=origin)
    if as_json:
        emit_json(stored)
    else:
        click.echo(f"{name} is set" + (f" and bound to {bound}" if (bound := stored.get("origin")) else ""))


@secret.command("list")
@workspace_option
@json_option
@pass_connection
def list_(connection: Connection, /, *, workspace: str | None, as_json: bool) -> None:
    """List stored secrets without their values."""
    print_list(connection.client.secrets(workspace=workspace), _COLUMNS, as_json=as_json)


@secret.command()
@click.argument("name")
@workspace_option
@json_option
@pass_connection
def delete(connection: Connection, /, name: str, *, workspace: str | None, as_json: bool) -> None:
    """Delete a secret."""
    connection.require_one_server()
    deleted = connection.client.delete_secret(name, workspace=workspace)
    if as_json:
        emit_json(deleted)
    else:
        click.echo(f"{name} is deleted")


@secret.command()
@json_option
@pass_connection
def reencrypt(connection: Connection, /, *, as_json: bool) -> None:
    """Encrypt all secrets with the first key in OAH_SECRETS_KEY."""
    connection.require_one_server()
    result = connection.client.reencrypt_secrets()
    if as_json:
        emit_json(result)
    else:
        click.echo(f"secrets encrypted with the first key: {result['count']}")
