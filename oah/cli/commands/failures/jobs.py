"""`oah job`: manage and execute maintenance jobs."""

from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from typing import Any

import click

from oah.cli.commands.serve import ServeCommand
from oah.cli.data.placement import load_server_settings
from oah.cli.display.output import Column, emit_json, field, format_age, json_option, print_fields, print_list
from oah.cli.display.waiting import progress_bar
from oah.cli.errors import Exit, print_error
from oah.cli.parsing.arguments import DURATION, limit_option, omit_unset
from oah.cli.server_access.connection import Connection, pass_connection
from oah.runtime.gc_tuning import pause_gc
lazy from oah.bootstrap.maintenance.jobs import run_job_worker
lazy from oah.core import documents

_STATES = ("queued", "running", "completed", "failed", "cancelled")
_COLUMNS: Sequence[Column[documents.Job]] = (
    ("JOB", field("id")),
    ("KIND", field("kind")),
    ("STATE", field("state")),
    ("TOTAL", field("total")),
    ("DONE", field("done")),
    ("FAILED", field("failed")),
    ("BY", field("created_by")),
    ("AGE", lambda item: format_age(item.get("created_at"))),
)
_ITEM_COLUMNS = (("NUMBER", field("number")), ("SUBJECT", field("subject")), ("OUTCOME", field("outcome")))


@click.group()
def job() -> None:
    """Manage maintenance jobs."""


@job.command("list")
@click.option("--state", type=click.Choice(_STATES), help="Filter by state.")
@click.option("--kind", help="Filter by kind, such as requeue.")
@limit_option
@json_option
@pass_connection
def list_(connection: Connection, /, *, limit: int, as_json: bool, **options: Any) -> None:
    """List jobs, newest first."""
    print_list(connection.client.jobs(limit=limit + 1, **omit_unset(**options)), _COLUMNS, as_json=as_json, limit=limit)


@job.command()
@click.argument("job_id", metavar="JOB")
@click.option("--items", is_flag=True, help="List the outcome of each item instead.")
@limit_option
@json_option
@pass_connection
def show(connection: Connection, /, job_id: str, *, items: bool, limit: int, as_json: bool) -> None:
    """Show a job."""
    if items:
        print_list(connection.client.job_items(job_id, limit=limit + 1), _ITEM_COLUMNS, as_json=as_json, limit=limit)
        return
    found = connection.client.job(job_id)
    if as_json:
        emit_json(found)
    else:
        print_fields(found, skip=("arguments",))


@job.command()
@click.argument("job_id", metavar="JOB")
@click.option("--timeout", type=DURATION, help="Stop waiting after this long. The job continues.")
@json_option
@pass_connection
@click.pass_context
def wait(ctx: click.Context, connection: Connection, /, job_id: str, *, timeout: float | None, as_json: bool) -> None:
    """Wait for a job to finish.

    Exits with 1 unless the job completes and every item succeeds.
    """
    ctx.exit(follow_job(connection, job_id, timeout=timeout, as_json=as_json))


@job.command()
@click.argument("job_id", metavar="JOB")
@json_option
@pass_connection
def cancel(connection: Connection, /, job_id: str, *, as_json: bool) -> None:
    """Cancel a job after its current chunk.

    Completed work is not undone.
    """
    ended = connection.client.cancel_job(job_id)
    if as_json:
        emit_json(ended)
    else:
        click.echo(f"{ended['id']} {ended['state']}")


@job.command("run", cls=ServeCommand)
@click.pass_context
def run_(ctx: click.Context, /) -> None:
    """Execute jobs until stopped.

    A controller starts this process automatically.
    """
    with pause_gc():
        settings = load_server_settings()
        ctx.exit(run_job_worker(settings))


def follow_job(connection: Connection, job_id: str, *, timeout: float | None = None, as_json: bool) -> Exit:
    """Wait for a job, showing progress on stderr, and report its result."""
    try:
        with job_progress_bar(job_id) as advance:
            ended = connection.client.wait_job(job_id, timeout=timeout, on_progress=advance)
    except TimeoutError as error:
        print_error(str(error), hint=f"the job continues: oah job wait {job_id}")
        return Exit.FAILED
    except KeyboardInterrupt:
        click.echo(f"stopped waiting; the job continues: oah job wait {job_id}", err=True)
        raise
    return report_job_result(ended, as_json=as_json)


def report_job_result(ended: documents.JobDetail, *, as_json: bool) -> Exit:
    """Print a job's result and return the exit code, which is 0 only if every item has succeeded."""
    outcomes = ended.get("outcomes") or {}
    if as_json:
        emit_json(ended)
    else:
        summary = ", ".join(f"{count} {outcome}" for outcome, count in sorted(outcomes.items()))
        click.echo(f"{ended['id']} {ended['state']}: {summary or str(ended['done']) + ' done'}")
    if ended["state"] != "completed":
        error = ended.get("error")
        print_error(f"job {ended['id']} {ended['state']}{f': {error}' if error else ''}")
        return Exit.FAILED
    return Exit.FAILED if ended["failed"] or outcomes.get("skipped") else Exit.DONE


@contextmanager
def job_progress_bar(title: str) -> Generator[Callable[[documents.Job], None]]:
    """Yield a callback that updates a progress bar from a job. The bar is shown only if stderr is a terminal."""
    with progress_bar(title) as advance:
        yield lambda job: advance(job["done"] + job["failed"], job["total"] or 0)
