"""Commands for cancelling and steering runs."""

from __future__ import annotations

import click

from oah.cli.arguments import DURATION, read_text
from oah.cli.connection import Connection, pass_connection
from oah.cli.errors import Exit, exit_code, print_error
from oah.cli.output import Document, emit_json, json_option
from oah.errors import OahError


@click.command()
@click.argument("run_ids", metavar="RUN...", nargs=-1, required=True)
@click.option("--force", is_flag=True, help="Kill the agent immediately instead of interrupting it first.")
@click.option("--grace", type=DURATION, help="Kill the agent if it has not stopped after this long.")
@json_option
@pass_connection
@click.pass_context
def cancel(
    ctx: click.Context,
    connection: Connection,
    /,
    run_ids: tuple[str, ...],
    *,
    force: bool,
    grace: float | None,
    as_json: bool,
) -> None:
    """Cancel runs and their children.

    Prints a result for each run: removed (it will not start), signalled (its worker will stop it) or too_late (it has
    already finished).
    """
    if force and grace is not None:
        raise click.UsageError("--force and --grace cannot be used together")
    if len(run_ids) == 1:
        response = connection.client.cancel(run_ids[0], grace=grace, force=force)
        emit_json(response) if as_json else click.echo(
            f"{response['id']} {response.get('result') or response['status']}"
        )
        return
    items: list[Document] = []
    worst = Exit.DONE
    for run_id in run_ids:
        try:
            response = connection.client.cancel(run_id, grace=grace, force=force)
        except OahError as error:
            worst = worst or exit_code(error)
            print_error(f"{run_id}: {error.message}", hint=error.hint)
            response = {"id": run_id, "error": {"code": error.code, "message": error.message}}
        items.append(response)
        if not as_json and "error" not in response:
            click.echo(f"{response['id']} {response.get('result') or response['status']}")
    if as_json:
        emit_json({"items": items})
    ctx.exit(worst)


@click.command()
@click.argument("session_id", metavar="SESSION")
@click.argument("text", metavar="TEXT|-")
@click.option("--idempotency-key", help="Key that prevents a repeated request from sending the text twice.")
@json_option
@pass_connection
def steer(connection: Connection, /, session_id: str, text: str, *, idempotency_key: str | None, as_json: bool) -> None:
    """Send text to an agent while it is working.

    Pass TEXT, or - to read standard input. Prints the run ID and the result: delivered (the text appeared in the
    terminal), unverified (typed but not confirmed) or queued (no run was active, so the text became a new run).

    Exits with 4 if the agent does not support steering.
    """
    response = connection.client.steer(session_id, read_text(text), idempotency_key=idempotency_key)
    emit_json(response) if as_json else click.echo(f"{response['id']} {response['delivery']}")
