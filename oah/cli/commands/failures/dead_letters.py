"""`oah dead-letter` and `oah quarantine`: inspect and resolve permanent failures."""

from collections.abc import Callable, Sequence
from typing import Any

import click

from oah.cli.display.confirmation import confirm, warn_of_unlisted
from oah.cli.display.output import (
    Column,
    emit_json,
    field,
    format_age,
    format_cell,
    json_option,
    print_item,
    print_list,
)
from oah.cli.errors import Exit, print_error
from oah.cli.parsing.arguments import PAST_TIME, limit_option, omit_unset, workspace_option
from oah.cli.server_access.connection import Connection, pass_connection
from oah.cli.server_access.needs import Need, needs
lazy from oah.core import documents

KINDS = ("run", "message", "outbox", "poison")
_COLUMNS: Sequence[Column[documents.DeadLetter]] = (
    ("DEAD LETTER", field("id")),
    ("KIND", field("kind")),
    ("STATE", field("state")),
    ("CODE", field("code")),
    ("SESSION", field("session_id")),
    ("TRIES", field("attempts")),
    ("FIRST", lambda item: format_age(item.get("first_at"))),
    ("LAST", lambda item: format_age(item.get("last_at"))),
    ("REASON", field("reason")),
)
_QUARANTINE_COLUMNS = (
    ("RUN", field("id")),
    ("SESSION", field("session_id")),
    ("ATTEMPT", field("attempt")),
    ("REASON", lambda item: (item.get("recovery") or {}).get("reason")),
    ("ENDED", lambda item: format_age(item.get("ended_at"))),
    ("NOTE", field("note")),
    ("INPUT", field("input")),
    ("MAY HAVE ACTED", lambda item: "; ".join((item.get("recovery") or {}).get("calls_in_doubt", ())) or None),
)
_MAX_PREVIEW_ITEMS = 20
"""Maximum number of dead letters listed in a confirmation prompt."""


def _filter_options[F: Callable[..., Any]](command: F) -> F:
    """Add the dead letter filter options to a command."""
    for option in (
        click.option(
            "--since", type=PAST_TIME, help="Only failures since this date or duration, such as 2026-01-31 or 24h."
        ),
        click.option("--code", help="Filter by error code, such as worker_lost."),
        click.option("--session", help="Filter by session."),
        click.option("--kind", type=click.Choice(KINDS), help="Filter by kind."),
        workspace_option,
    ):
        command = option(command)
    return command


@click.group("dead-letter")
def dead_letter() -> None:
    """Inspect, redrive and purge dead letters.

    Dead letters record quarantined runs, abandoned deliveries and unreadable values.
    """


@dead_letter.command("list")
@_filter_options
@click.option(
    "--state",
    type=click.Choice(["dead", "redriven", "all"]),
    default="dead",
    show_default=True,
    help="Filter by state.",
)
@limit_option
@json_option
@pass_connection
def list_(connection: Connection, /, *, state: str, limit: int, as_json: bool, **options: Any) -> None:
    """List dead letters, most recent failure first."""
    selection = omit_unset(state=None if state == "all" else state, **options)
    print_list(connection.client.dead_letters(limit=limit + 1, **selection), _COLUMNS, as_json=as_json, limit=limit)


@dead_letter.command()
@click.argument("letter", metavar="DEAD_LETTER")
@json_option
@pass_connection
def show(connection: Connection, /, letter: str, *, as_json: bool) -> None:
    """Show a dead letter with its original payload."""
    print_item(connection.client.dead_letter(letter), as_json=as_json)


@dead_letter.command()
@click.argument("letters", metavar="[DEAD_LETTER]...", nargs=-1)
@_filter_options
@click.option("--all", "everything", is_flag=True, help="Redrive all dead letters.")
@click.option("--force", is_flag=True, help="Include runs whose bus requests have their final responses.")
@click.option("--dry-run", is_flag=True, help="Show what would happen without changing anything.")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@json_option
@needs(Need.WORKERS)
@pass_connection
@click.pass_context
def redrive(
    ctx: click.Context,
    connection: Connection,
    /,
    letters: tuple[str, ...],
    *,
    everything: bool,
    force: bool,
    dry_run: bool,
    yes: bool,
    as_json: bool,
    **options: Any,
) -> None:
    """Send dead letters for processing again.

    A run is requeued under its original ID. Exits with 4 if any dead letter is refused.
    """
    selection = _build_selection(letters, options, everything=everything)
    client = connection.client
    if not (letters or dry_run or yes):
        selection["dry_run_id"] = _confirm("redrive", client.redrive(**selection, dry_run=True))
    ctx.exit(_report(client.redrive(**selection, dry_run=dry_run, force=force), as_json=as_json))


@dead_letter.command()
@click.argument("letters", metavar="[DEAD_LETTER]...", nargs=-1)
@_filter_options
@click.option(
    "--state",
    type=click.Choice(["dead", "redriven", "all"]),
    default="dead",
    show_default=True,
    help="Filter by state.",
)
@click.option("--all", "everything", is_flag=True, help="Purge all dead letters in the selected state.")
@click.option("--dry-run", is_flag=True, help="Show what would happen without changing anything.")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@json_option
@pass_connection
@click.pass_context
def purge(
    ctx: click.Context,
    connection: Connection,
    /,
    letters: tuple[str, ...],
    *,
    state: str,
    everything: bool,
    dry_run: bool,
    yes: bool,
    as_json: bool,
    **options: Any,
) -> None:
    """Delete dead letters permanently.

    Asks for confirmation. The runs and messages they refer to are unchanged. Exits with 4 if any dead letter is
    refused.
    """
    selection = _build_selection(letters, options, everything=everything)
    if selection["ids"] is None:
        selection |= {"everything": True} | ({} if state == "all" else {"state": state})
    client = connection.client
    if not (dry_run or yes):
        selection["dry_run_id"] = _confirm("purge", client.purge(**selection, dry_run=True))
    ctx.exit(_report(client.purge(**selection, dry_run=dry_run), as_json=as_json))


def _build_selection(letters: Sequence[str], options: dict[str, Any], *, everything: bool) -> dict[str, Any]:
    selection = omit_unset(**options)
    if letters and (selection or everything):
        raise click.UsageError("pass dead letter IDs or a filter, not both")
    if not letters and not selection and not everything:
        raise click.UsageError("pass dead letter IDs, a filter, or --all")
    return {"ids": list(letters) or None, **selection}


def _confirm(verb: str, preview: documents.DeadLetterResult) -> str | None:
    """Ask for confirmation on stderr, leaving out items that would be refused. Return the dry run's ID."""
    affected = [item for item in preview["items"] if item["error"] is None]
    for item in affected[:_MAX_PREVIEW_ITEMS]:
        click.echo(f"{verb} {format_cell(item['id'])} ({format_cell(item['kind'])})", err=True)
    if len(affected) > _MAX_PREVIEW_ITEMS:
        click.echo(f"… and {len(affected) - _MAX_PREVIEW_ITEMS} more", err=True)
    confirm(f"{verb} {len(affected)} dead letter(s)?", abort=True)
    return preview.get("dry_run_id")


def _report(done: documents.DeadLetterResult, *, as_json: bool) -> Exit:
    if as_json:
        emit_json(done)
    else:
        _print_results(done)
    warn_of_unlisted(done.get("unlisted", 0), "dead letter")
    refused = [item["error"]["code"] for item in done["items"] if item["error"] is not None]
    if not refused:
        return Exit.DONE
    return Exit.NOT_FOUND if all(code == "not_found" for code in refused) else Exit.REFUSED


def _print_results(done: documents.DeadLetterResult) -> None:
    conditional = "would be " if done["dry_run"] else ""
    for item in done["items"]:
        if item["error"] is None:
            click.echo(f"{format_cell(item['id'])} {conditional}{item['outcome']}")
        else:
            print_error(f"{format_cell(item['id'])}: {item['error']['message']}", hint=item["error"].get("hint"))
    if done["job"] is not None:
        click.echo(f"{done['job']['id']}: job started for {done['job']['total']} dead letters")
    elif not done["items"]:
        click.echo("no dead letters match", err=True)
    if done["more"]:
        click.echo("more dead letters match; repeat the command when this batch is done", err=True)


@click.group()
def quarantine() -> None:
    """Inspect quarantined runs.

    A run is quarantined when it exhausts its recovery attempts, and then needs an operator's decision.
    """


@quarantine.command("list")
@workspace_option
@click.option("--session", help="Filter by session.")
@limit_option
@json_option
@pass_connection
def list_quarantined(connection: Connection, /, *, limit: int, as_json: bool, **options: Any) -> None:
    """List quarantined runs and their notes, newest first."""
    selection = omit_unset(recovery_state="quarantined", **options)
    print_list(connection.client.runs(limit=limit + 1, **selection), _QUARANTINE_COLUMNS, as_json=as_json, limit=limit)


@quarantine.command()
@click.argument("run_id", metavar="RUN")
@click.argument("text")
@json_option
@pass_connection
def note(connection: Connection, /, run_id: str, text: str, *, as_json: bool) -> None:
    """Set the operator note on a run."""
    print_item(connection.client.note(run_id, text), as_json=as_json, skip=("input",))


@quarantine.command()
@click.argument("run_id", metavar="RUN")
@json_option
@pass_connection
def dismiss(connection: Connection, /, run_id: str, *, as_json: bool) -> None:
    """Take a run out of quarantine without running it again."""
    run = connection.client.dismiss(run_id)
    emit_json(run) if as_json else click.echo(f"{run['id']} dismissed")
