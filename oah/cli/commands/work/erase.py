"""`oah session erase`: delete sessions with everything that they contain."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from oah.cli.display.confirmation import confirm
from oah.cli.display.output import emit_json, json_option
from oah.cli.errors import print_warning
from oah.cli.parsing.arguments import workspace_option
from oah.cli.server_access.connection import Connection, pass_plain_connection
from oah.cli.server_access.session_keys import find_by_key
from oah.errors import NotFound

if TYPE_CHECKING:
    from oah.core import documents


@click.command()
@click.argument("session_id", metavar="[SESSION]", required=False)
@click.option("--session-key", "key", help="Erase every session that has had this key.")
@click.option("--label", "labels", multiple=True, metavar="NAME=VALUE", help="Erase the conversations with this label.")
@click.option("--cancel", is_flag=True, help="Cancel queued and active runs. Otherwise, they prevent the erasure.")
@click.option("--dry-run", is_flag=True, help="Only list what would be erased.")
@click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
@click.option("--status", "erasure_id", metavar="ERASURE", help="Show the state of an earlier erasure instead.")
@workspace_option
@json_option
@pass_plain_connection
def erase(connection: Connection, /, *, erasure_id: str | None, as_json: bool, **options: Any) -> None:
    """Delete a session, or a key's whole conversation, for good.

    This removes the runs, events, messages, files and children. Usage totals stay, and so do forks, your own
    directories and pushed branches. If SESSION is a key, every session that has had it is erased.
    """
    named = (options["session_id"], options["key"], options["labels"] or None, erasure_id)
    if sum(each is not None for each in named) != 1:
        raise click.UsageError("give exactly one of SESSION, --session-key, --label and --status")
    client = connection.client
    if erasure_id is not None:
        _report(client.erasure(erasure_id), as_json=as_json)
        return
    selection = {name: options[name] for name in ("session_id", "key", "workspace")}
    selection["labels"] = dict(map(_parse_label, options["labels"])) or None
    if selection["session_id"] and find_by_key(client, selection["session_id"], selection["workspace"]):
        selection["key"] = selection.pop("session_id")
    plan = client.erase(**selection, dry_run=True)
    if options["dry_run"]:
        _report(plan, as_json=as_json)
        return
    if not plan["session_ids"]:
        raise NotFound("no session matches, so nothing was erased")
    if not options["yes"] and (options["cancel"] or not plan["unfinished_run_ids"]):
        click.echo("\n".join(plan["session_ids"]), err=True)
        confirm(f"Erase {_count(plan)}? This cannot be undone.", abort=True)
    _report(client.erase(**selection, cancel=options["cancel"]), as_json=as_json)


def _parse_label(text: str) -> tuple[str, str]:
    name, separator, value = text.partition("=")
    if not (name and separator):
        raise click.BadParameter(f"expected NAME=VALUE, not {text!r}", param_hint="--label")
    return name, value


def _count(erasure: documents.Erasure) -> str:
    return f"{len(erasure['session_ids'])} session(s) with {erasure['run_count']} run(s)"


def _report(erasure: documents.Erasure, *, as_json: bool) -> None:
    if as_json:
        emit_json(erasure)
    elif erasure["id"] is None:
        click.echo("\n".join([*erasure["session_ids"], f"would erase {_count(erasure)}"]))
    else:
        click.echo(f"{erasure['id']} {erasure['state']}: {_count(erasure)}")
    if erasure["state"] == "erasing":
        click.echo(f"it finishes by itself; check with: oah session erase --status {erasure['id']}", err=True)
    if erasure["unfinished_run_ids"]:
        print_warning(f"{len(erasure['unfinished_run_ids'])} run(s) have not finished, so the erasure needs --cancel")
    if erasure["kept_forks"]:
        print_warning(f"these forks keep a copy of the conversation: {' '.join(erasure['kept_forks'])}")
