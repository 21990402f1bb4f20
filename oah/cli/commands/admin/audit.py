"""`oah audit`: inspect the audit log."""

from collections.abc import Sequence
from typing import Any

import click

from oah.cli.display.output import Column, field, json_option, print_list
from oah.cli.parsing.arguments import PAST_TIME, limit_option, omit_unset, workspace_option
from oah.cli.server_access.connection import Connection, pass_connection
lazy from oah.core import documents

_COLUMNS: Sequence[Column[documents.AuditRecord]] = (
    ("AT", field("at")),
    ("ACTOR", field("actor")),
    ("ACTION", field("action")),
    ("SUBJECT", field("subject")),
    ("REASON", lambda item: (item.get("data") or {}).get("reason")),
)


@click.group()
def audit() -> None:
    """Inspect the audit log."""


@audit.command("list")
@click.option("--actor", help="Filter by actor, such as person:EMAIL or key:KEY_ID.")
@click.option("--action", help="Filter by action, or by a prefix such as 'run.'.")
@click.option("--subject", help="Filter by the ID of the affected session, run, key, worker, dead letter or job.")
@click.option("--since", type=PAST_TIME, help="Only records since this date or duration, such as 2026-01-31 or 2h.")
@workspace_option
@limit_option
@json_option
@pass_connection
def list_(connection: Connection, /, *, limit: int, as_json: bool, **options: Any) -> None:
    """List audit records, newest first."""
    found = connection.client.audit(limit=limit + 1, **omit_unset(**options))
    print_list(found, _COLUMNS, as_json=as_json, limit=limit)
