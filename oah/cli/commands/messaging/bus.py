"""Commands for the event bus: `oah bus status`, `trace`, `redrive`, `setup` and `relay`."""

from collections.abc import Mapping
from dataclasses import asdict

import click

from oah.cli.commands.serve import ServeCommand
from oah.cli.data.placement import load_server_settings
from oah.cli.display.output import emit_json, field, json_option, print_list, print_table
from oah.cli.doctor.bus import build_status_document
from oah.cli.server_access.connection import Connection, pass_connection
from oah.errors import NotFound
from oah.runtime.gc_tuning import pause_gc
lazy from oah.bus.sql.application import ApplicationDatabase
lazy from oah.bus.sql.operations import BusOperations
lazy from oah.bus.transports import list_setup_commands
lazy from oah.features.bus.doctor import PROBE_STREAM, RELAY_STREAMS
lazy from oah.features.bus.process import run_relay

_TRACE_FIELDS = ("at", "role", "box", "kind", "state", "target", "attempts", "duplicates", "error_code")
_database_option = click.option(
    "--database", metavar="URL", help="Use the bus tables in this application database instead of the API."
)


@click.group()
def bus() -> None:
    """Inspect and operate the event bus."""


@bus.command()
@_database_option
@json_option
@pass_connection
def status(connection: Connection, /, *, database: str | None, as_json: bool) -> None:
    """Count bus messages by state."""
    found = connection.client.bus_status() if database is None else build_status_document(_open(database).status())
    if as_json:
        emit_json(found)
        return
    rows = [
        {"box": box, "state": state, "count": count}
        for box in ("outbox", "inbox")
        for state, count in found[box].items()
    ]
    print_table(rows, [(name.upper(), field(name)) for name in rows[0]])
    click.echo(f"Requests being served: {found['open_requests']}")
    click.echo(f"Undelivered messages: {found['undelivered']} (oldest {found['oldest_undelivered_seconds']:.0f} s)")


@bus.command()
@click.argument("request_id", metavar="ID")
@_database_option
@json_option
@pass_connection
def trace(connection: Connection, /, request_id: str, *, database: str | None, as_json: bool) -> None:
    """Show every hop of a request.

    ID is a request ID or a W3C trace ID.
    """
    steps: list[Mapping[str, object]]
    if database is None:
        steps = [*connection.client.bus_trace(request_id)]
    else:
        steps = [{**asdict(step), "at": step.at.isoformat()} for step in _open(database).trace(request_id)]
    if not steps:
        raise NotFound(f"the database has no bus request or trace {request_id}")
    print_list(steps, [(name.upper(), field(name)) for name in _TRACE_FIELDS], as_json=as_json)


@bus.command()
@click.argument("request_id", metavar="[ID]", required=False)
@_database_option
@json_option
@pass_connection
def redrive(connection: Connection, /, request_id: str | None, *, database: str | None, as_json: bool) -> None:
    """Send messages in the DLQ again.

    With a request ID, only the messages of that request are sent.
    """
    count = (
        connection.client.bus_redrive(request_id)["redriven"]
        if database is None
        else _open(database).redrive(request_id)
    )
    if as_json:
        emit_json({"redriven": count})
    else:
        click.echo(f"{count} message(s) redriven")


@bus.command()
@json_option
@pass_connection
def setup(connection: Connection, /, *, as_json: bool) -> None:
    """Print the commands that prepare the broker for the relay.

    The broker is the one in OAH_BUS__URL, and only RocketMQ needs any. An application gets its own commands from
    setup_commands() of its Caller or Runtime.
    """
    url = connection.settings.bus.url
    commands = list_setup_commands(url.get_secret_value(), [*RELAY_STREAMS, PROBE_STREAM]) if url else []
    if as_json:
        emit_json({"commands": commands})
    elif commands:
        click.echo("\n".join(commands))
    else:
        click.echo("The broker needs no setup. For RocketMQ, set OAH_BUS__URL=rocketmq://HOST:8081 first.", err=True)


@bus.command("relay", cls=ServeCommand)
@click.pass_context
def relay_run(ctx: click.Context, /) -> None:
    """Run the relay, which turns bus requests into runs."""
    with pause_gc():
        settings = load_server_settings()
        ctx.exit(run_relay(settings))


def _open(url: str) -> BusOperations:
    return BusOperations(ApplicationDatabase.from_url(url))
