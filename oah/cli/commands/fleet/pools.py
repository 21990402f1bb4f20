"""`oah pool`: inspect pool load and capacity."""

from collections.abc import Sequence

import click

from oah.cli.display.output import (
    Column,
    append_table,
    emit_json,
    field,
    format_age,
    json_option,
    pressure_cell,
    print_fields,
    print_list,
    seconds_cell,
    slots_cell,
)
from oah.cli.errors import print_warning
from oah.cli.server_access.connection import Connection, pass_connection
from oah.cli.server_access.needs import Need, needs
lazy from oah.core import documents

POOL_COLUMNS: Sequence[Column[documents.Pool]] = (
    ("POOL", field("pool")),
    ("LOAD", field("load")),
    ("READY", field("ready")),
    ("CAPPED", field("capped")),
    ("RUNNING", field("running")),
    ("WAITING", field("waiting")),
    ("SLOTS", field("slots")),
    ("IDLE", field("idle_slots")),
    ("WORKERS", field("workers")),
    ("DESIRED", field("desired")),
    ("OLDEST", seconds_cell("oldest_wait_seconds")),
    ("P50", seconds_cell("wait_p50_seconds")),
    ("P95", seconds_cell("wait_p95_seconds")),
    ("RELIABLE", field("sure")),
)
_WORKER_COLUMNS: Sequence[Column[documents.Worker]] = (
    ("WORKER", field("id")),
    ("HOST", field("host")),
    ("STATE", lambda item: "draining" if item.get("draining") else item.get("state")),
    ("BUSY", slots_cell),
    ("PARKED", field("parked")),
    ("CORDONED", field("cordoned")),
    ("PRESSURE", pressure_cell),
    ("SEEN", lambda item: format_age(item.get("last_seen_at"))),
    ("VERSION", field("version")),
)
_DECISION_COLUMNS: Sequence[Column[documents.ScaleDecision]] = (
    ("AT", field("at")),
    ("CURRENT", field("current")),
    ("DESIRED", field("desired")),
    ("REASON", field("reason")),
    ("OUTCOME", field("outcome")),
    ("TARGET", field("target")),
    ("DRAINING", lambda item: ", ".join(item.get("going") or ()) or None),
)


@click.group()
def pool() -> None:
    """Inspect pool load and capacity."""


@pool.command("list")
@json_option
@needs(Need.STATUS)
@pass_connection
def list_(connection: Connection, /, *, as_json: bool) -> None:
    """List pools that have work or workers.

    Load is measured in slots.
    """
    print_list(connection.client.pools(), POOL_COLUMNS, as_json=as_json)


@pool.command()
@click.argument("name", metavar="POOL")
@json_option
@needs(Need.STATUS)
@pass_connection
def show(connection: Connection, /, name: str, *, as_json: bool) -> None:
    """Show a pool's workers and recent scaling decisions."""
    found = connection.client.pool(name)
    if as_json:
        emit_json(found)
        return
    print_fields(found, skip=("members", "decisions"))
    append_table(found["members"], _WORKER_COLUMNS)
    append_table(found["decisions"], _DECISION_COLUMNS)


@pool.command()
@click.argument("name", metavar="POOL")
@json_option
@needs(Need.STATUS)
@pass_connection
def metric(connection: Connection, /, name: str, *, as_json: bool) -> None:
    """Print a pool's load for an autoscaler.

    The load is the number of needed, used and blocked slots. Divide it by the slots per replica. Exits with 5 if the
    value might be too low.
    """
    found = connection.client.pool_metric(name)
    if as_json:
        emit_json(found)
    else:
        click.echo(found["value"])


@pool.command()
@click.argument("name", metavar="POOL")
@click.argument("workspaces", nargs=-1)
@click.option("--clear", is_flag=True, help="Open the pool to all workspaces.")
@json_option
@pass_connection
def reserve(connection: Connection, /, name: str, workspaces: tuple[str, ...], *, clear: bool, as_json: bool) -> None:
    """Reserve a pool for WORKSPACES, or show its reservation."""
    if workspaces and clear:
        raise click.UsageError("pass either WORKSPACES or --clear")
    client = connection.client
    reservation = client.reserve_pool(name, workspaces) if workspaces or clear else client.pool_reservation(name)
    if count := reservation["other_sessions"]:
        print_warning(f"open sessions of other workspaces use the pool until they are closed: {count}")
    if as_json:
        emit_json(reservation)
    else:
        click.echo(f"{name} accepts sessions of {', '.join(reservation['workspaces']) or 'all workspaces'}")
