"""`oah exec`: run one prompt and show what the agent did."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from oah.cli.arguments import (
    file_option,
    omit_unset,
    read_input,
    workspace_option,
)
from oah.cli.commands.start.run_follower import RunFollower
from oah.cli.commands.work.files import describe_diff
from oah.cli.commands.work.usage import describe_usage
from oah.cli.connection import Connection, is_inside_run, is_local, pass_connection
from oah.cli.errors import Exit, print_error, print_file_warnings, print_warning
from oah.cli.output import Document, emit_json, json_option, write_text
from oah.cli.spec_options import (
    Spec,
    reject_session_options,
    run_options,
    session_options,
    to_submit_arguments,
)
from oah.cli.waiting import report_waiting
from oah.errors import NotFound, OahError

if TYPE_CHECKING:
    from oah.client import Client

_MAX_PATCH_LINES = 200


@click.command("exec")
@click.argument("text", metavar="[TEXT|-]", required=False)
@file_option
@click.option("--session", help="Continue this session instead of creating one.")
@click.option("--keep", is_flag=True, help="Leave the new session open for further prompts.")
@click.option("--no-cwd", is_flag=True, help="Let the worker provide the directory, as for a remote API.")
@click.option("--yes", "-y", "approve", is_flag=True, help="Approve each permission request of the agent.")
@click.option("--quiet", "-q", is_flag=True, help="Show no live output, diff or token count.")
@session_options()
@run_options()
@workspace_option
@json_option
@pass_connection
def execute(
    connection: Connection,
    /,
    text: str | None,
    *,
    run_spec: Spec,
    approve: bool,
    quiet: bool,
    as_json: bool,
    **options: Any,
) -> None:
    """Run one prompt in the current directory.

    The reply goes to standard output. Progress, questions, the diff and the token count go to standard error. Exits
    with 0 if the run completes and 1 otherwise. Ctrl-C cancels the run, and a second Ctrl-C kills the agent.
    """
    prompt = read_input(text, options.pop("file"))
    if not prompt.strip():
        raise click.UsageError("the prompt is empty")
    client = connection.client
    with _terminate_as_interrupt(), _open_session(connection, **options) as session_id:
        run_id = client.submit(session_id, prompt, **to_submit_arguments(run_spec))["id"]
        follower = RunFollower(client, run_id, approve=approve, quiet=quiet or as_json)
        interrupted = _follow_or_cancel(client, run_id, follower)
        run = _collect_result(client, run_id)
        if as_json:
            emit_json(run)
        else:
            _print_reply(run["output"] or "", follower.shown)
            if not quiet:
                _print_summary(run)
    if run["status"] != "completed":
        reason = f": {run['error']['code']}: {run['error']['message']}" if run["error"] else ""
        print_error(f"run {run_id} {run['status']}{reason}")
        click.get_current_context().exit(Exit.INTERRUPTED if interrupted else Exit.FAILED)


@contextlib.contextmanager
def _terminate_as_interrupt() -> Iterator[None]:
    """Treat SIGTERM like Ctrl-C, so that a cancelled CI job leaves no agent working."""
    previous = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, previous)


@contextlib.contextmanager
def _open_session(connection: Connection, *, session: str | None, keep: bool, **options: Any) -> Iterator[str]:
    if session is not None:
        reject_session_options("--no-cwd", "--workspace")
        yield session
        return
    session_id = _create_session(connection, **options)
    try:
        yield session_id
    finally:
        if keep:
            click.echo(f"continue with: oah exec --session {session_id} 'PROMPT'", err=True)
        else:
            try:
                connection.client.close_session(session_id, cancel=True)
            except OahError as error:
                print_warning(f"session {session_id} was not closed: {error.message}")


def _create_session(connection: Connection, *, session_spec: Spec, no_cwd: bool, workspace: str | None) -> str:
    directories = no_cwd + len(session_spec.keys() & {"cwd", "worktree"})
    if directories > 1:
        raise click.UsageError("pass only one of --cwd, --no-cwd and --worktree")
    if not directories and not is_inside_run():
        if is_local(connection.url):
            session_spec["cwd"] = os.getcwd()
        else:
            click.echo("the API is remote, so the agent works in a directory on the worker", err=True)
    return str(connection.client.create_session(**session_spec, **omit_unset(workspace=workspace))["id"])


def _follow_or_cancel(client: Client, run_id: str, follower: RunFollower) -> bool:
    """Follow the run to its end, and return whether the user interrupted it."""
    with report_waiting(client, run_id, queued_only=True), contextlib.suppress(KeyboardInterrupt):
        follower.follow()
        return False
    try:
        click.echo("cancelling; press Ctrl-C again to kill the agent", err=True)
        client.cancel(run_id)
        client.wait(run_id)
    except KeyboardInterrupt:
        client.cancel(run_id, force=True)
    return True


def _collect_result(client: Client, run_id: str) -> Document:
    """Return the run with its full output and its patch."""
    run: dict[str, Any] = {**client.wait(run_id), **client.result(run_id), "patch": None}
    if not run["output_complete"]:
        try:
            run["output"] = client.output(run_id)
        except OahError as error:
            print_warning(f"the reply is incomplete: {error.message}")
    if run["diff"] and not run["diff"]["error"]:
        try:
            run["patch"] = client.diff(run_id).decode(errors="replace")
        except NotFound as error:
            print_warning(error.message)
    return run


def _print_reply(reply: str, shown: str) -> None:
    """Print the reply, unless stdout and stderr are the same file and the live output ended with it."""
    with contextlib.suppress(OSError):
        if os.path.sameopenfile(sys.stdout.fileno(), sys.stderr.fileno()) and shown.rstrip().endswith(reply.rstrip()):
            return
    write_text(reply if not reply or reply.endswith("\n") else reply + "\n")


def _print_summary(run: Document) -> None:
    lines = (run["patch"] or "").splitlines()
    for line in lines[:_MAX_PATCH_LINES]:
        printable = "".join(each if each.isprintable() or each == "\t" else "\ufffd" for each in line)
        click.secho(printable, fg={"+": "green", "-": "red", "@": "cyan"}.get(line[:1]), err=True)
    if len(lines) > _MAX_PATCH_LINES:
        click.echo(f"... {len(lines) - _MAX_PATCH_LINES} more lines", err=True)
    if run["diff"]:
        click.echo(describe_diff(run["diff"]) + (f" (oah run diff {run['id']})" if lines else ""), err=True)
    print_file_warnings(run)
    if usage := describe_usage(run["usage"]):
        click.echo(usage, err=True)
