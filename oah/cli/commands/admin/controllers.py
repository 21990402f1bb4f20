"""`oah controller`: run and inspect the controller."""

from typing import Any

import click

from oah.cli.commands.serve import controller_run
from oah.cli.display.output import field, json_option, print_item, print_list
from oah.cli.parsing.arguments import ADDRESS, limit_option
from oah.cli.server_access.connection import Connection, pass_connection
from oah.cli.server_access.needs import Need, needs
from oah.cli.server_access.probe_client import fetch_json

_COLUMNS = (
    ("AT", field("at")),
    ("POOL", field("pool")),
    ("FROM", lambda item: (item.get("inputs") or {}).get("staying", item.get("current"))),
    ("TO", field("desired")),
    ("REASON", field("reason")),
    ("OUTCOME", field("outcome")),
    ("TARGET", field("target")),
    ("DRAINING", lambda item: ", ".join(item.get("going") or ()) or None),
    ("READY", lambda item: (item.get("inputs") or {}).get("ready")),
    ("RUNNING", lambda item: (item.get("inputs") or {}).get("running")),
    ("ERROR", lambda item: (item.get("detail") or {}).get("error")),
    ("STARTING", lambda item: (item.get("detail") or {}).get("starting")),
)
_RECOVERY_COLUMNS = (
    ("AT", field("at")),
    ("KIND", field("kind")),
    ("SUBJECT", field("subject")),
    ("OUTCOME", field("outcome")),
    ("REASON", field("reason")),
    ("RUN", field("run_id")),
)


@click.group()
def controller() -> None:
    """Run and inspect the controller."""


controller.add_command(controller_run)


@controller.command()
@json_option
@needs(Need.STATUS)
@pass_connection
def show(connection: Connection, /, *, as_json: bool) -> None:
    """Show the leader and the current epoch."""
    print_item(connection.client.controller(), as_json=as_json)


@controller.command()
@click.option("--pool", help="Filter by pool.")
@click.option(
    "--at",
    type=ADDRESS,
    help="Instead, list the recoveries and repairs made by the controller at this address since it started.",
)
@limit_option
@json_option
@pass_connection
def decisions(
    connection: Connection, /, *, pool: str | None, at: tuple[str | None, int | None] | None, limit: int, as_json: bool
) -> None:
    """List scaling decisions, newest first."""
    if at is not None:
        print_list(_fetch_recovery_decisions(connection, at), _RECOVERY_COLUMNS, as_json=as_json, limit=limit)
        return
    found = connection.client.scale_decisions(pool=pool, limit=limit + 1)
    print_list(found, _COLUMNS, as_json=as_json, limit=limit)


def _fetch_recovery_decisions(connection: Connection, at: tuple[str | None, int | None]) -> list[Any]:
    """Fetch a controller's recovery decisions. A missing host or port in `at` comes from the settings."""
    section = connection.settings.controller
    host, port = at
    if not host:
        host = "127.0.0.1" if section.host in ("0.0.0.0", "::") else section.host
    if ":" in host:
        host = f"[{host}]"
    page = fetch_json(
        f"http://{host}:{port or section.port}/decisions",
        timeout=10,
        hint="pass the HOST:PORT of an oah-controller process; the API does not have this endpoint",
    )
    return list(page["items"])
