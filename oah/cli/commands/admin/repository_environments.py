"""`oah repo show`, `try` and `export`: inspect the definitions of a workspace's repositories."""

from dataclasses import asdict
from typing import Any

import click

from oah.cli.display.output import emit_json, format_cell, json_option, print_table, write_text
from oah.cli.errors import Exit, print_error, print_run_warnings, print_warning
from oah.cli.parsing.arguments import INPUT_FILE, read_bytes, workspace_option
from oah.cli.server_access.connection import Connection, pass_connection
from oah.cli.server_access.needs import Need, needs
from oah.core.model.repositories.environment_file import FILE_NAME, MAX_FILE_BYTES
from oah.errors import NotFound
lazy from oah.cli.commands.admin.review_trial import try_review
lazy from oah.cli.repositories.repository_entries import RepositoryEntries, warn_of_plain_credentials
lazy from oah.cli.repositories.repository_trial import Trial
lazy from oah.client import Client
lazy from oah.core import documents
lazy from oah.core.model.repositories.repository import GitRepository, from_stored
lazy from oah.core.policy.repositories.manifest import Entry, format_manifest
lazy from oah.core.policy.repositories.repository_environment import RepositoryEnvironment, Setting, resolve_environment
lazy from oah.core.specs.environment_file import parse_environment_file, read_file_text

_TRIAL_FIELDS = ("env", "pool", "allowed_hosts", "max_memory_bytes", "max_processes")
"""The options of a watch's sessions that also apply to a script."""
_VALUE_WIDTH = 70


@click.command()
@click.argument("name")
@click.option("--file", type=INPUT_FILE, help=f"Use this file instead of the server's {FILE_NAME}.")
@workspace_option
@json_option
@pass_connection
def show(connection: Connection, /, name: str, *, file: str | None, workspace: str | None, as_json: bool) -> None:
    """Show a repository's effective setup, check and variables, and their sources.

    The server's file is the one that the repository's newest session has read.
    """
    entry = RepositoryEntries(connection.client, workspace).read(name)
    path, text = (file, _read_local_file(file)) if file else _fetch_server_file(connection.client, name, workspace)
    environment = _resolve(name, entry, path, text, connection.get_workspace(workspace)["defaults"])
    if as_json:
        emit_json({"items": list(map(asdict, environment.settings)), "warnings": environment.warnings})
        return
    columns = (("FIELD", _name_of), ("VALUE", _format_value), ("SOURCE", _source_of))
    print_table(environment.settings, columns)
    for warning in environment.warnings:
        print_warning(warning)


def _name_of(setting: Setting) -> str:
    return setting.name


def _source_of(setting: Setting) -> str:
    return setting.source


def _format_value(setting: Setting) -> str:
    value = setting.value
    if isinstance(value, dict):
        return f"secret {value['secret']}"
    return format_cell("; ".join(value.splitlines()) if isinstance(value, str) else value, width=_VALUE_WIDTH)


def _read_local_file(path: str) -> str:
    return read_file_text(path, read_bytes(path, limit=MAX_FILE_BYTES))


def _fetch_server_file(client: Client, name: str, workspace: str | None) -> tuple[str, str]:
    """Return the path and text of the repository's environment file, and print which commit and session it is from."""
    try:
        found = client.environment_file(name, workspace=workspace)
    except NotFound:
        click.echo(f"no session has read {FILE_NAME} yet; pass --file to include your copy", err=True)
        return FILE_NAME, ""
    state = f"is from {found['ref']} at {found['commit'][:12]}" if found["commit"] else f"was not on {found['ref']}"
    click.echo(f"{found['path']} {state}, as read by session {found['session_id']}", err=True)
    return found["path"], found["text"]


def _resolve(name: str, entry: Entry, path: str, text: str, defaults: dict[str, Any]) -> RepositoryEnvironment:
    return resolve_environment(
        from_stored(GitRepository, {**entry, "name": name}),
        parse_environment_file(path, text, with_places=True),
        stored_env=entry.get("env", {}),
        defaults=defaults,
        watch=entry.get("watch", {}).get("session", {}),
    )


@click.command("try")
@click.argument("name")
@click.argument("file", type=INPUT_FILE, required=False)
@click.option(
    "--review",
    metavar="NUMBER",
    type=click.IntRange(1),
    help="Review this pull request instead, with the rules in FILE. Default: those of the server.",
)
@click.option("--ref", help="Branch, tag or commit to check out. Default: the repository's.")
@click.option("--agent", default="exec", show_default=True, help="Script profile that runs the check.")
@workspace_option
@json_option
@needs(Need.WORKERS)
@pass_connection
def try_(
    connection: Connection,
    /,
    name: str,
    file: str | None,
    *,
    review: int | None,
    ref: str | None,
    agent: str,
    workspace: str | None,
    as_json: bool,
) -> None:
    """Run the setup and the check of an uncommitted environment file in a fresh sandbox.

    FILE defaults to oah-env.toml. A worker checks out the server's copy of the repository, with the hosts and variables
    of its watch. The setup always runs. If it has inputs, its result replaces the cached one, and the check runs in a
    second session that restores it. Nothing is published. The exit status is 1 if a command fails.

    With --review, the watch's agent reviews a pull request, which may be an old one. The review is printed, not posted.
    """
    if review is not None:
        if ref or agent != "exec":
            raise click.UsageError("--review cannot be combined with --ref or --agent")
        try_review(connection.client, name, review, rules_file=file, workspace=workspace, as_json=as_json)
        return
    file = file or FILE_NAME
    client, text = connection.client, _read_local_file(file)
    entry = RepositoryEntries(client, workspace).read(name)
    effective = _resolve(name, entry, file, text, {}).repository
    options = {key: value for key, value in entry.get("watch", {}).get("session", {}).items() if key in _TRIAL_FIELDS}
    trial = Trial(
        client=client,
        session={"agent": agent, "workspace": workspace, "title": f"Try {name}", **options},
        repository={"name": name, "environment_file": text, "check": "", **({"ref": ref} if ref else {})},
        shows_output=not as_json,
    )
    if not as_json:
        click.echo(f"trying {file} on the server's {ref or 'base branch'}, without your other local changes", err=True)
    result = trial.run(effective)
    if as_json:
        emit_json(result)
    else:
        _print_outcome(result, has_check=bool(effective.check))
    if result["status"] != "completed":
        raise click.exceptions.Exit(Exit.FAILED)


def _print_outcome(result: documents.RunResult, *, has_check: bool) -> None:
    print_run_warnings(result)
    if result["status"] == "completed":
        click.echo("the setup and the check passed" if has_check else "the setup passed, and there is no check")
    elif error := result["error"]:
        is_check = error["code"] == "exit_nonzero"
        print_error(f"the check failed: {error['message']}" if is_check else error["message"])
    else:
        print_error(f"the trial is {result['status']}")


@click.command()
@workspace_option
@json_option
@pass_connection
def export(connection: Connection, /, *, workspace: str | None, as_json: bool) -> None:
    """Print all repositories and watches as a file for `oah apply`. Secrets appear by name."""
    entries = RepositoryEntries(connection.client, workspace).read_all()
    warn_of_plain_credentials(entries.values())
    if as_json:
        emit_json({"repositories": entries})
    else:
        write_text(format_manifest(entries))
