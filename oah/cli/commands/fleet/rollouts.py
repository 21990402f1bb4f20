"""`oah rollout`: manage rolling restarts."""

from collections.abc import Callable, Sequence
from typing import Any

import click

from oah.cli.commands.fleet.workers import drain_options
from oah.cli.display.output import Column, emit_json, field, format_age, json_option, print_fields, print_list
from oah.cli.errors import Exit, print_error
from oah.cli.parsing.arguments import DURATION, limit_option, omit_unset
from oah.cli.server_access.connection import Connection, pass_connection
lazy from oah.core import documents

_COLUMNS: Sequence[Column[documents.Rollout]] = (
    ("ROLLOUT", field("id")),
    ("POOL", field("pool")),
    ("STATE", field("state")),
    ("DONE", lambda item: f"{item.get('done')}/{item.get('workers')}"),
    ("BATCH", field("batch")),
    ("BY", field("created_by")),
    ("AGE", lambda item: format_age(item.get("created_at"))),
    ("ERROR", field("error")),
)
_WORKER_COLUMNS: Sequence[Column[documents.RolloutMember]] = (
    ("WORKER", field("name")),
    ("HOST", field("host")),
    ("STAGE", field("stage")),
    ("SINCE", lambda item: format_age(item.get("since"))),
    ("VERSION", lambda item: _format_version_change(item.get("version"), item.get("successor_version"))),
    ("SUCCESSOR", field("successor")),
    ("REASON", field("reason")),
)


def _format_version_change(before: Any, after: Any) -> str:
    return str(before) if after in (None, before) else f"{before} -> {after}"


@click.group()
def rollout() -> None:
    """Manage rolling restarts of worker pools."""


@rollout.command()
@click.argument("pool")
@click.option("--batch", type=click.IntRange(1, 1000), help="Number of workers to restart at once. Default: 1.")
@drain_options
@click.option(
    "--settle", "settle_seconds", type=DURATION, help="How long a replacement worker must stay healthy. Default: 5s."
)
@click.option(
    "--health", "health_seconds", type=DURATION, help="Maximum wait for a healthy replacement worker. Default: 2m."
)
@click.option("--version", help="Version that the replacement workers must have.")
@click.option("--reason", help="Reason to show with the rollout.")
@click.option("--wait", is_flag=True, help="Wait for the rollout to finish. Exits with 1 unless it completes.")
@json_option
@pass_connection
@click.pass_context
def restart(
    ctx: click.Context, connection: Connection, /, pool: str, *, wait: bool, as_json: bool, **options: Any
) -> None:
    """Restart the workers of POOL in batches.

    Each worker drains and must be restarted by its supervisor. The next batch begins once the successors are healthy.
    """
    started = connection.client.restart_pool(pool, **omit_unset(**options))
    if wait:
        ctx.exit(_follow(connection, started["id"], timeout=None, as_json=as_json))
    if as_json:
        emit_json(started)
    else:
        click.echo(f"{started['id']} restarts {started['workers']} workers of {pool}, {started['batch']} at a time")


@rollout.command("list")
@click.option("--pool", help="Filter by pool.")
@limit_option
@json_option
@pass_connection
def list_(connection: Connection, /, *, pool: str | None, limit: int, as_json: bool) -> None:
    """List rollouts, newest first."""
    print_list(connection.client.rollouts(limit=limit + 1, pool=pool), _COLUMNS, as_json=as_json, limit=limit)


@rollout.command()
@click.argument("rollout_id", metavar="ROLLOUT")
@json_option
@pass_connection
def status(connection: Connection, /, rollout_id: str, *, as_json: bool) -> None:
    """Show a rollout's progress for each worker."""
    found = connection.client.rollout(rollout_id)
    if as_json:
        emit_json(found)
        return
    print_fields(found, skip=("members",))
    click.echo()
    print_list(found["members"], _WORKER_COLUMNS, as_json=False)


@rollout.command()
@click.argument("rollout_id", metavar="ROLLOUT")
@click.option("--timeout", type=DURATION, help="Stop waiting after this long. The rollout continues.")
@json_option
@pass_connection
@click.pass_context
def wait(
    ctx: click.Context, connection: Connection, /, rollout_id: str, *, timeout: float | None, as_json: bool
) -> None:
    """Wait for a rollout to finish.

    Exits with 1 unless it completes.
    """
    ctx.exit(_follow(connection, rollout_id, timeout=timeout, as_json=as_json))


@rollout.command()
@click.argument("rollout_id", metavar="ROLLOUT")
@json_option
@pass_connection
def abort(connection: Connection, /, rollout_id: str, *, as_json: bool) -> None:
    """Abort a rollout.

    Draining workers return to service and no more workers are restarted.
    """
    ended = connection.client.abort_rollout(rollout_id)
    if as_json:
        emit_json(ended)
    else:
        click.echo(f"{ended['id']} {ended['state']}: {ended['done']} of {ended['workers']} were restarted")


def _follow(connection: Connection, rollout_id: str, *, timeout: float | None, as_json: bool) -> Exit:
    try:
        ended = connection.client.wait_rollout(rollout_id, timeout=timeout, on_progress=_build_progress_printer())
    except TimeoutError as error:
        print_error(str(error), hint=f"oah rollout status {rollout_id}")
        return Exit.FAILED
    if as_json:
        emit_json(ended)
    else:
        click.echo(f"{ended['id']} {ended['state']}: {ended['done']} of {ended['workers']}")
    if ended["state"] != "completed":
        print_error(f"rollout {ended['id']} {ended['state']}: {ended['error'] or 'no reason'}")
        return Exit.FAILED
    return Exit.DONE


def _build_progress_printer() -> Callable[[documents.Rollout], None]:
    """Return a callback that prints each worker's stage changes to stderr."""
    last: dict[str, str] = {}

    def print_progress(found: documents.Rollout) -> None:
        for member in found["members"]:
            worker, stage = f"{member['name']} on {member['host']}", str(member["stage"])
            if last.get(member["worker_id"]) != stage and stage != "pending":
                reason = f": {member['reason']}" if member.get("reason") else ""
                click.echo(f"{worker} {stage}{reason}", err=True)
            last[member["worker_id"]] = stage

    return print_progress
