"""`oah worker`: run and manage workers."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import click

from oah.cli.commands.serve import worker_run
from oah.cli.data.placement import load_server_settings
from oah.cli.display.output import (
    Column,
    emit_json,
    field,
    format_age,
    json_option,
    pressure_cell,
    print_item,
    print_list,
    slots_cell,
    version_cell,
)
from oah.cli.parsing.arguments import DURATION
from oah.cli.server_access.connection import Connection, pass_connection
from oah.cli.server_access.needs import Need, needs
from oah.cli.supervisor.worker_pool import supervise_pool
lazy from oah.bootstrap.isolation.sandbox import require_sandbox
lazy from oah.core import documents


def _cordon_cell(worker: documents.Worker) -> Any:
    """Format a worker's cordon status, with the operator and expiry if it is persistent."""
    persistent = worker.get("cordon")
    return worker.get("cordoned") if not persistent else _format_cordon(persistent)


def _format_cordon(cordon: documents.Cordon) -> str:
    until = cordon.get("until")
    return f"by {cordon.get('by')}" + (f" until {until[:16]}Z" if until else "")


_SESSION_COLUMNS: Sequence[Column[documents.SessionResources]] = (
    ("SESSION", field("session_id")),
    ("MEMORY", lambda item: f"{item['memory_bytes'] / 2**20:.0f} MiB"),
    ("PROCESSES", field("processes")),
)
_COLUMNS: Sequence[Column[documents.Worker]] = (
    ("WORKER", field("id")),
    ("HOST", field("host")),
    ("PID", field("pid")),
    ("POOL", field("pool")),
    ("STATE", lambda item: "draining" if item.get("draining") else item.get("state")),
    ("BUSY", slots_cell),
    ("PRESSURE", pressure_cell),
    ("PARKED", field("parked")),
    ("CORDONED", _cordon_cell),
    ("CPU%", lambda item: f"{item.get('cpu_percent') or 0:.0f}"),
    ("RSS", lambda item: f"{(item.get('rss_bytes') or 0) / 2**20:.0f}M"),
    ("SEEN", lambda item: format_age(item.get("last_seen_at"))),
    ("VERSION", version_cell),
)


_CORDON_COLUMNS: Sequence[Column[documents.WorkerCordon]] = (
    ("NAME", field("name")),
    ("HOST", field("host")),
    ("POOL", field("pool")),
    ("ALIVE", field("alive")),
    ("CORDONED", _format_cordon),
)


def _worker_selector[F: Callable[..., Any]](command: F) -> F:
    """Add parameters that select workers by ID, name or pool."""
    option = click.option("--pool", help="Select every live worker in this pool.")
    return option(click.argument("worker_ids", metavar="[WORKER]...", nargs=-1)(command))


def drain_options[F: Callable[..., Any]](command: F) -> F:
    """Add the `--deadline` and `--then` options."""
    deadline = click.option(
        "--deadline",
        "deadline_seconds",
        type=DURATION,
        help="Time allowed for active runs to finish. Default: the worker's setting.",
    )
    then = click.option(
        "--then",
        type=click.Choice(["wait", "requeue", "fail"]),
        help="Action for runs still active at the deadline. Requeued runs keep their position and retries.",
    )
    return deadline(then(command))


@click.group()
def worker() -> None:
    """Run and manage workers."""


worker.add_command(worker_run)


@worker.command("list")
@click.option("--pool", help="Only list the workers of this pool.")
@click.option("--host", help="Only list the workers on this host.")
@click.option(
    "--state", type=click.Choice(["starting", "idle", "busy", "stopping"]), help="Only list workers in this state."
)
@click.option("--limit", type=click.IntRange(min=1), help="List at most this many workers.")
@json_option
@needs(Need.STATUS)
@pass_connection
def list_(
    connection: Connection,
    /,
    *,
    pool: str | None,
    host: str | None,
    state: str | None,
    limit: int | None,
    as_json: bool,
) -> None:
    """List live workers with their slot and resource usage."""
    print_list(connection.client.workers(pool=pool, host=host, state=state, limit=limit), _COLUMNS, as_json=as_json)


@worker.command()
@click.argument("worker_id", metavar="WORKER")
@json_option
@pass_connection
def show(connection: Connection, /, worker_id: str, *, as_json: bool) -> None:
    """Show a worker, and the memory and processes of its sessions."""
    document: dict[str, Any] = dict(connection.client.worker(worker_id))
    sessions = None if as_json else document.pop("session_resources", None)
    print_item(document, as_json=as_json)
    if sessions:
        click.echo()
        print_list(sessions, _SESSION_COLUMNS, as_json=False)


@worker.command()
@_worker_selector
@click.option("--for", "for_seconds", type=DURATION, help="Duration of the cordon. Default: until uncordoned.")
@json_option
@pass_connection
def cordon(
    connection: Connection,
    /,
    worker_ids: tuple[str, ...],
    pool: str | None,
    for_seconds: float | None,
    *,
    as_json: bool,
) -> None:
    """Stop workers from taking new runs.

    The cordon survives restarts under the same name.
    """
    client = connection.client
    for_worker, for_pool = (
        partial(client.cordon, for_seconds=for_seconds),
        partial(client.cordon_pool, for_seconds=for_seconds),
    )
    _send_command(worker_ids, pool, "cordon", for_worker, for_pool, as_json=as_json)


@worker.command()
@json_option
@pass_connection
def cordons(connection: Connection, /, *, as_json: bool) -> None:
    """List cordons, including those of exited workers."""
    print_list(connection.client.cordons(), _CORDON_COLUMNS, as_json=as_json)


@worker.command()
@_worker_selector
@json_option
@pass_connection
def uncordon(connection: Connection, /, worker_ids: tuple[str, ...], pool: str | None, *, as_json: bool) -> None:
    """Let workers take new runs again.

    Also cancels a drain in progress and removes the cordon of a worker that has exited.
    """
    client = connection.client
    _send_command(worker_ids, pool, "uncordon", client.uncordon, client.uncordon_pool, as_json=as_json)


@worker.command()
@_worker_selector
@drain_options
@click.option("--stay", is_flag=True, help="Keep the worker process running after it has drained.")
@click.option("--wait", is_flag=True, help="Wait until the workers have drained.")
@json_option
@pass_connection
def drain(
    connection: Connection,
    /,
    worker_ids: tuple[str, ...],
    pool: str | None,
    *,
    wait: bool,
    as_json: bool,
    **options: Any,
) -> None:
    """Let workers finish their current runs and stop.

    With --pool, all workers drain at once. Use `oah rollout restart` to drain in batches.
    """
    client = connection.client
    for_worker, for_pool = partial(client.drain, **options), partial(client.drain_pool, **options)
    target_ids = _send_command(worker_ids, pool, "drain", for_worker, for_pool, as_json=as_json)
    if wait:
        client.wait_drained(target_ids)


def _send_command(
    worker_ids: tuple[str, ...],
    pool: str | None,
    verb: str,
    for_worker: Callable[[str], Any],
    for_pool: Callable[[str], Any],
    *,
    as_json: bool,
) -> list[str]:
    """Send a command to workers or a pool, print the responses and return the affected worker IDs."""
    if bool(worker_ids) == (pool is not None):
        raise click.UsageError("pass either worker IDs or --pool POOL")
    if pool is not None:
        responses = [for_pool(pool)]
        target_ids = [str(each) for each in responses[0]["workers"]]
        shown = [*target_ids, *map(str, responses[0].get("gone", ()))]
    else:
        responses = [for_worker(each) for each in worker_ids]
        shown, target_ids = list(worker_ids), [str(each["id"]) for each in responses]
    if as_json:
        emit_json(responses[0] if len(responses) == 1 else responses)
    else:
        for each in shown:
            click.echo(f"{each} {verb} requested")
    return target_ids


@worker.command()
@click.option("--workers", type=click.IntRange(0, 512), default=1, show_default=True, help="Initial number of workers.")
@click.option("--pool", help="Pool to serve.")
@click.option("--slots", type=click.IntRange(1, 512), help="Concurrent runs per worker.")
@click.pass_context
def supervise(ctx: click.Context, /, *, workers: int, slots: int | None, **options: Any) -> None:
    """Supervise an autoscaled pool of local workers.

    The controller must use OAH_SCALE__TARGET=processes and share this data directory. Crashed workers are restarted.
    Ctrl-C drains all workers.
    """
    settings = load_server_settings(worker=options)
    require_sandbox(settings)
    ctx.exit(supervise_pool(settings, workers=workers, slots=slots))
