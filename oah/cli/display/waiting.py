"""Tell the user on stderr what a waiting command is waiting for."""

import threading
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from typing import Any

import click
lazy from rich.console import Console
lazy from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from oah.cli.display.output import format_cell
from oah.cli.server_access.connection import is_inside_run
from oah.errors import OahError
lazy from oah.client import Client
lazy from oah.core import documents

_FIRST_POLL_SECONDS = 1.0
_MAX_POLL_SECONDS = 5.0


@contextmanager
def report_waiting(
    client: Client, run_id: str, *, queued_only: bool = False, ends_with_command: bool = False
) -> Generator[None]:
    """Print the run's ID and each change of its wait reason while the block waits for the run.

    Wait reasons are computed on request and produce no events, so a thread polls for them. Nothing is printed inside a
    run, where stderr is part of the parent's result. With `queued_only`, only the waits of a queued run and those for
    a provider are reported.

    Raises:
        OahError: If the block raises TimeoutError.
    """
    done = threading.Event()
    if not is_inside_run():
        if not queued_only:
            click.echo(f"waiting for {run_id}", err=True)
        threading.Thread(
            target=_report_changes,
            args=(client, run_id, done),
            kwargs={"queued_only": queued_only},
            name="wait-reason",
            daemon=True,
        ).start()
    try:
        yield
    except KeyboardInterrupt:
        fate = "cancelling the run" if ends_with_command else f"the run continues: oah run show {run_id}"
        click.echo(f"stopped waiting; {fate}", err=True)
        raise
    except TimeoutError:
        raise OahError(f"timed out waiting for {run_id}", hint=f"the run continues: oah run wait {run_id}") from None
    finally:
        done.set()


def _report_changes(client: Client, run_id: str, done: threading.Event, *, queued_only: bool) -> None:
    reported: tuple[object, ...] = ("running", None)
    delay = _FIRST_POLL_SECONDS
    while not done.wait(delay):
        delay = min(delay * 1.5, _MAX_POLL_SECONDS)
        try:
            run = client.run(run_id)
        except OahError, RuntimeError:
            continue  # The main thread reports API failures. RuntimeError means that it has closed the client.
        state = (run["status"], get_wait_code(run))
        if queued_only and run["status"] != "queued" and state[1] != "provider_rate_limit":
            continue
        if state != reported and not run.get("ended_at") and not done.is_set():
            reported = state
            click.echo(describe_state(run), err=True)


def get_wait_code(run: documents.Run) -> str | None:
    """Return the code of a run's wait reason, if it has one. A run that is kept from idle slots shows `suspect`."""
    reason: Mapping[str, Any] = run.get("wait_reason") or {}  # Each code has its own further fields.
    return "suspect" if "suspect" in reason.get("limited_by", ()) else reason.get("code")


def describe_state(run: documents.Run) -> str:
    """Describe a run's status and wait reason in one line."""
    text = f"{run['id']} is {run['status']}"
    if reason := run.get("wait_reason"):
        text += f" ({reason['code']}): {reason['message']}"
    if run.get("question"):
        text += f"; see its question with: oah run input {run['id']}"
    return format_cell(text)


@contextmanager
def progress_bar(title: str) -> Generator[Callable[..., None]]:
    """Yield a callback that takes the completed and total counts, and optionally a new title.

    The bar is shown only if stderr is a terminal.
    """
    console = Console(stderr=True)
    columns = (TextColumn("{task.description}", markup=False), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
    with Progress(
        *columns, console=console, disable=not console.is_terminal, transient=True, redirect_stdout=False
    ) as bar:
        task = bar.add_task(title, total=None)
        yield lambda completed, total, text=title: bar.update(
            task, completed=completed, total=total or None, description=text
        )
