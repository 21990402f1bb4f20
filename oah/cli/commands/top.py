"""`oah top`: show a live dashboard of workers, queues and runs."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import click

from oah.cli.commands.pools import POOL_COLUMNS
from oah.cli.connection import Connection, pass_connection
from oah.cli.output import STATUS_COLOURS, format_age, format_cell, pressure_cell, slots_cell
from oah.errors import Unavailable

if TYPE_CHECKING:
    from rich.console import RenderableType
    from rich.table import Table

    from oah.client import Client

_MAX_RUNS = 15
_POOL_COLUMN_NAMES = ("POOL", "LOAD", "READY", "RUNNING", "WAITING", "SLOTS", "IDLE", "DESIRED", "OLDEST", "P95")


@click.command()
@click.option(
    "--every", type=click.FloatRange(0.2, 3600), default=1.0, show_default=True, help="Seconds between looks."
)
@click.option("--once", is_flag=True, help="One look, then leave.")
@pass_connection
def top(connection: Connection, /, *, every: float, once: bool) -> None:
    """Show workers, queues and runs live.

    Press Ctrl-C to exit.
    """
    from rich.console import Console
    from rich.live import Live

    console = Console()
    client = connection.client
    if once or not console.is_terminal:
        console.print(render_dashboard(client))
        return
    with Live(render_dashboard(client), console=console, screen=True, auto_refresh=False) as live:
        try:
            while True:
                time.sleep(every)
                live.update(_render_dashboard_or_error(client), refresh=True)
        except KeyboardInterrupt:
            return


def _render_dashboard_or_error(client: Client) -> RenderableType:
    """Render the dashboard, or an error message while the API is unavailable."""
    from rich.text import Text

    try:
        return render_dashboard(client)
    except Unavailable as error:
        return Text(error.message, style="red")


def render_dashboard(client: Client) -> RenderableType:
    """Fetch the current state and render the dashboard."""
    from rich.console import Group
    from rich.text import Text

    queue = client.queue()
    head = Text(
        f"ready {queue.get('uniqueReadySessionCount', 0)} sessions / {queue.get('readyQueueDepth', 0)} runs   "
        f"locked {queue.get('lockedReadySessionCount', 0)}   "
        f"oldest {_format_milliseconds(queue.get('oldestSchedulableReadyAgeMs'))}   "
        f"workers {queue.get('globalActiveWorkers', 0)} ({queue.get('globalBusyWorkers', 0)} busy)"
    )
    return Group(
        head,
        _render_pools(queue.get("pools") or []),
        _render_workers(client.workers()),
        _render_runs(client.runs(limit=_MAX_RUNS)),
    )


def _format_milliseconds(value: Any) -> str:
    return "-" if value is None else f"{float(value) / 1000:.1f}s"


def _create_table(title: str) -> Table:
    """Create a borderless table, so that all columns fit in 80 characters."""
    from rich.table import Table

    return Table(title=title, title_justify="left", box=None, pad_edge=False, padding=(0, 2, 0, 0))


def _render_pools(pools: list[dict[str, Any]]) -> RenderableType:
    table = _create_table("pools")
    columns = [(name, pick) for name, pick in POOL_COLUMNS if name in _POOL_COLUMN_NAMES]
    for name, _ in columns:
        table.add_column(name.lower(), no_wrap=True)
    for pool in pools:
        table.add_row(*(format_cell(pick(pool)) for _, pick in columns))
    return table


def _render_workers(workers: list[dict[str, Any]]) -> RenderableType:
    table = _create_table("workers")
    for name in ("worker", "state", "busy", "pressure", "parked", "cpu", "rss", "seen"):
        table.add_column(name, no_wrap=True)
    for worker in workers:
        state = "draining" if worker.get("draining") else "cordoned" if worker.get("cordoned") else worker.get("state")
        table.add_row(
            format_cell(worker.get("name")),
            format_cell(state),
            slots_cell(worker),
            pressure_cell(worker),
            format_cell(worker.get("parked")),
            f"{worker.get('cpu_percent') or 0:.0f}%",
            f"{(worker.get('rss_bytes') or 0) / 2**20:.0f}M",
            format_age(worker.get("last_seen_at")),
        )
    return table


def _render_runs(runs: list[dict[str, Any]]) -> RenderableType:
    from rich.text import Text

    table = _create_table("runs, newest first")
    for name in ("run", "session", "status", "attempt", "worker", "age", "input"):
        table.add_column(name, no_wrap=True)
    for run in runs:
        status = str(run.get("status"))
        table.add_row(
            format_cell(run.get("id"))[-8:],
            format_cell(run.get("session_id"))[-8:],
            Text(status, style=STATUS_COLOURS.get(status, "white")),
            format_cell(run.get("attempt")),
            format_cell(run.get("worker_id")).rpartition(".")[0] or "-",
            format_age(run.get("created_at")),
            Text(format_cell(run.get("input"), width=40)),
        )
    return table
