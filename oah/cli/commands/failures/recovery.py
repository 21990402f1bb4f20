"""`oah recovery`: report on runs that lost their worker."""

from collections.abc import Sequence

import click

from oah.cli.display.output import Column, emit_json, field, format_age, json_option, print_fields, print_table
from oah.cli.server_access.connection import Connection, pass_connection
lazy from oah.core import documents

_COLUMNS: Sequence[Column[documents.Run]] = (
    ("RUN", field("id")),
    ("SESSION", field("session_id")),
    ("REASON", lambda item: recovery.get("reason") if (recovery := item.get("recovery")) else None),
    ("ATTEMPTS", lambda item: recovery.get("attempts") if (recovery := item.get("recovery")) else None),
    ("ENDED", lambda item: format_age(item.get("ended_at"))),
    ("NOTE", field("note")),
)


@click.command()
@json_option
@pass_connection
def recovery(connection: Connection, /, *, as_json: bool) -> None:
    """Show recovery statistics and quarantined runs."""
    found = connection.client.recovery()
    if as_json:
        emit_json(found)
        return
    reasons = {each["reason"]: each["count"] for each in found["reasons"]}
    print_fields({**{name: value for name, value in found.items() if name != "quarantined"}, "reasons": reasons})
    if found["quarantined"]:
        click.echo()
        print_table(found["quarantined"], _COLUMNS)
