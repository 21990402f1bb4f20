"""`oah session`: manage sessions and send messages to their agents."""

from __future__ import annotations

from typing import Any

import click

from oah.cli.arguments import (
    DIRECTORY,
    PAIR,
    SECRET,
    WORKTREE,
    limit_option,
    omit_unset,
    selection_options,
    workspace_option,
)
from oah.cli.commands.attach import attach_session
from oah.cli.commands.files import discard_uploads, download, files, upload
from oah.cli.commands.session_messages import messages, send, wake
from oah.cli.connection import Connection, pass_connection
from oah.cli.output import Document, emit_json, field, format_age, json_option, print_item, print_list

_COLUMNS = (
    ("SESSION", field("id")),
    ("AGENT", field("agent")),
    ("POOL", field("pool")),
    ("STATE", field("state")),
    ("QUEUED", field("queued_count")),
    ("HELD", lambda item: ",".join(_get_hold_reasons(item))),
    ("AGE", lambda item: format_age(item.get("created_at"))),
    ("TITLE", field("title")),
)


@click.group()
def session() -> None:
    """Manage agent sessions."""


session.add_command(attach_session)
for command in (send, messages, wake, files, upload, download, discard_uploads):
    session.add_command(command)


@session.command()
@click.option("--agent", required=True, help="Agent profile, such as shell or python. See `oah agent list`.")
@click.option("--pool", help="Worker pool that serves the session.")
@click.option("--title", help="Title to show in listings.")
@click.option(
    "--wake",
    type=click.Choice(["eager", "lazy"]),
    help="Whether a message starts the agent (eager) or waits for the next run (lazy).",
)
@click.option("--cwd", type=DIRECTORY, help="Working directory of the agent.")
@click.option("--worktree", type=WORKTREE, help="Work in a new git worktree of this repository on the worker.")
@click.option("--env", type=PAIR, multiple=True, help="Environment variable for the agent. Repeatable.")
@click.option(
    "--secret",
    type=SECRET,
    multiple=True,
    help="Set VARIABLE from a secret stored on the worker. Pass the secret's name, not its value. Repeatable.",
)
@click.option("--label", type=PAIR, multiple=True, help="Label that sessions and runs can be filtered by. Repeatable.")
@click.option("--idempotency-key", help="Key that makes a repeated request return the original session.")
@workspace_option
@json_option
@pass_connection
def create(
    connection: Connection,
    /,
    *,
    agent: str,
    env: tuple[tuple[str, str], ...],
    secret: tuple[tuple[str, str], ...],
    label: tuple[tuple[str, str], ...],
    worktree: dict[str, str] | None,
    as_json: bool,
    **options: Any,
) -> None:
    """Create a session and print its ID.

    Inside a run, the session is for that run's children.
    """
    values = {**dict(env), **{variable: {"secret": name} for variable, name in secret}}
    options["worktree"] = worktree
    created = connection.client.create_session(agent, **omit_unset(env=values, labels=dict(label), **options))
    if as_json:
        emit_json(created)
    else:
        click.echo(created["id"])


@session.command("list")
@click.option("--state", type=click.Choice(["open", "closing", "closed"]), help="Filter by state.")
@selection_options
@workspace_option
@limit_option
@json_option
@pass_connection
def list_(connection: Connection, /, *, limit: int, as_json: bool, **options: Any) -> None:
    """List sessions, newest first."""
    print_list(
        connection.client.sessions(limit=limit + 1, **omit_unset(**options)), _COLUMNS, as_json=as_json, limit=limit
    )


@session.command()
@click.argument("session_id", metavar="SESSION")
@json_option
@pass_connection
def show(connection: Connection, /, session_id: str, *, as_json: bool) -> None:
    """Show a session."""
    print_item(connection.client.session(session_id), as_json=as_json)


@session.command()
@click.argument("session_id", metavar="SESSION")
@json_option
@pass_connection
def queue(connection: Connection, /, session_id: str, *, as_json: bool) -> None:
    """List active and queued runs in execution order."""
    columns = (
        ("RUN", field("id")),
        ("STATUS", field("status")),
        ("CLASS", field("class")),
        ("POSITION", field("position")),
        ("WAIT REASON", lambda item: (item.get("wait_reason") or {}).get("message")),
        ("INPUT", field("input")),
    )
    print_list(connection.client.session_queue(session_id), columns, as_json=as_json)


@session.command()
@click.argument("session_id", metavar="SESSION")
@click.option(
    "--cancel", is_flag=True, help="Cancel active and queued runs. Otherwise, an active run prevents closing."
)
@json_option
@pass_connection
def close(connection: Connection, /, session_id: str, *, cancel: bool, as_json: bool) -> None:
    """Close a session and stop its agent."""
    _report(connection.client.close_session(session_id, cancel=cancel), as_json=as_json)


@session.command()
@click.argument("session_id", metavar="SESSION")
@json_option
@pass_connection
def pause(connection: Connection, /, session_id: str, *, as_json: bool) -> None:
    """Stop starting runs in a session.

    An active run continues.
    """
    _report(connection.client.pause_session(session_id), as_json=as_json)


@session.command()
@click.argument("session_id", metavar="SESSION")
@click.option(
    "--unkillable",
    is_flag=True,
    help="Also release the hold caused by an unkillable process. Confirm first that the process has exited.",
)
@json_option
@pass_connection
def resume(connection: Connection, /, session_id: str, *, unkillable: bool, as_json: bool) -> None:
    """Resume a paused session."""
    _report(connection.client.resume_session(session_id, **omit_unset(unkillable=unkillable or None)), as_json=as_json)


def _report(item: Any, *, as_json: bool) -> None:
    if as_json:
        emit_json(item)
        return
    holds = _get_hold_reasons(item)
    click.echo(f"{item['id']} {item['state']}{' held: ' + ', '.join(holds) if holds else ''}")


def _get_hold_reasons(item: Document) -> list[str]:
    """Return the reasons why the session is held."""
    return [str(hold["reason"]) for hold in item.get("holds") or ()]
