"""`oah exec`: run one prompt and show what the agent did."""

from __future__ import annotations

import contextlib
import os
import signal
import stat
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
from oah.cli.commands.start.caller_environment import CallerEnvironment
from oah.cli.commands.start.private_server import (
    PrivateServer,
    choose_installed,
    finds_server,
    load_local_profiles,
)
from oah.cli.commands.start.run_follower import RunFollower
from oah.cli.commands.start.standard_input import StandardInput
from oah.cli.commands.start.user_settings import describe_unapplied_rules
from oah.cli.commands.work.changes import describe_diff, print_preview, print_repository_results
from oah.cli.commands.work.usage import describe_usage
from oah.cli.connection import Connection, is_inside_run, is_local, pass_connection
from oah.cli.errors import Exit, print_error, print_file_warnings, print_run_warnings, print_warning
from oah.cli.grouped_help import GroupedCommand
from oah.cli.output import Document, emit_json, json_option, write_text
from oah.cli.spec_options import (
    Spec,
    reject_session_options,
    run_options,
    session_options,
    to_submit_arguments,
)
from oah.cli.waiting import report_waiting
from oah.core.policy.caller import POOL_PREFIX
from oah.errors import NotFound, OahError
from oah.runtime.running_stack import read_published_settings

if TYPE_CHECKING:
    from oah.client import Client
    from oah.settings import Settings

_KEY_ERRORS = ("provider_authentication", "agent_blocked")
_HELP_SECTIONS = {
    "Common options": "--agent --model --permissions --yes --keep --session --attach --file",
    "Input and output": "--stdin --quiet --json --output-schema --command",
    "Agent": "--effort --instructions --mcp-servers --env --secret --max-memory --max-processes",
    "Directory and repository": (
        "--cwd --no-cwd --worktree --repo --ref --repo-secret --setup --check --push --pr --auto-publish"
        " --branch --base --continue-pr --subdirectory --setup-input --hooks --pr-title --pr-body --draft"
    ),
    "Time limits": "--timeout --idle-timeout --step-timeout --model-timeout --start-timeout --deadline",
    "Scheduling": "--pool --class --priority --at --delay --on-busy --parent --wake",
    "Retries and recovery": (
        "--max-retries --retry-on --retry-initial --retry-factor --retry-max --retry-jitter --order "
        "--recovery-strategy --recovery-max-attempts"
    ),
}


@click.command("exec", cls=GroupedCommand, sections=_HELP_SECTIONS)
@click.argument("text", metavar="[TEXT|-]", required=False)
@file_option
@click.option("--session", help="Continue this session instead of creating one.")
@click.option("--keep", is_flag=True, help="Leave the new session open for further prompts.")
@click.option("--no-cwd", is_flag=True, help="Let the worker provide the directory, as for a remote API.")
@click.option("--yes", "-y", "approve", is_flag=True, help="Approve each permission request of the agent.")
@click.option(
    "--stdin",
    type=click.Choice(["prompt", "answers", "ignore"]),
    help="Use of piped input. Default: add it to a model's prompt, unless it has only answers such as yes.",
)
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

    \b
      oah exec 'Add a --verbose flag'
      git diff | oah exec --permissions read_only 'Review this change'
      oah exec --keep 'Plan the change'
      oah exec --session ID 'Make it'

    Without a server, a private one runs until the command ends. Without --agent, the installed agent is used.

    The reply goes to standard output. Progress, questions, the diff and the token count go to standard error. Exits
    with 0 if the run completes and 1 otherwise. Ctrl-C cancels the run, and a second Ctrl-C kills the agent.
    """
    prompt = read_input(text, options.pop("file"))
    if not prompt.strip():
        raise click.UsageError("the prompt is empty")
    stdin, keep = StandardInput(options.pop("stdin")), options.pop("keep")
    with _terminate_as_interrupt(), contextlib.ExitStack() as cleanup:
        private = (
            PrivateServer(connection.settings, cleanup)
            if _needs_private_server(connection, options["session"])
            else None
        )
        client = private.start() if private else connection.client
        session = _open_session(client, private, local=bool(private) or is_local(connection.url), **options)
        keep = keep or "repository" in session  # Only an open session can publish its work.
        closing = cleanup.enter_context(contextlib.ExitStack())
        if not (keep or options["session"]):
            closing.callback(_close_session, client, session["id"])
        if private:
            private.serve(session)
        elif not options["session"] and is_local(connection.url) and not is_inside_run():
            _warn_about_unapplied_rules(session["agent"])
        context = stdin.read_context(lambda: _is_model(client, (private or connection).settings, session["agent"]))
        prompt += f"\n\n{context}" if context.strip() else ""
        run_id = client.submit(session["id"], prompt, **to_submit_arguments(run_spec))["id"]
        follower = RunFollower(client, run_id, stdin, approve=approve, quiet=quiet or as_json, shared=not private)
        interrupted = _follow_or_cancel(client, run_id, follower)
        run = _collect_result(client, run_id)
        if keep or run["status"] in ("failed", "timed_out"):  # A run can be requeued only in an open session.
            closing.pop_all()
            cleanup.callback(click.echo, f"continue with: oah exec --session {session['id']} 'PROMPT'", err=True)
        _print_result(run, follower.shown, quiet=quiet, as_json=as_json)
    if run["status"] != "completed":
        reason = f": {run['error']['code']}: {run['error']['message']}" if run["error"] else ""
        print_error(f"run {run_id} {run['status']}{reason}", hint=_explain_key(run, session, private or connection))
        click.get_current_context().exit(Exit.INTERRUPTED if interrupted else Exit.FAILED)


@contextlib.contextmanager
def _terminate_as_interrupt() -> Iterator[None]:
    """Treat SIGTERM and SIGHUP like Ctrl-C, so that a cancelled job or a closed terminal leaves no agent working."""
    previous = {signal.SIGTERM: signal.signal(signal.SIGTERM, signal.default_int_handler)}
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # nohup
        previous[signal.SIGHUP] = signal.signal(signal.SIGHUP, _hang_up)
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


def _hang_up(_number: int, _frame: object) -> None:
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # Both the shell and the kernel send it.
    for descriptor in (1, 2):
        if stat.S_ISCHR(os.fstat(descriptor).st_mode):  # Writing to the closed terminal would fail.
            os.dup2(os.open(os.devnull, os.O_WRONLY), descriptor)
    raise KeyboardInterrupt


def _needs_private_server(connection: Connection, session_id: str | None) -> bool:
    """Return whether there is no server, or the session began on a private one whose data `oah up` now serves."""
    if not finds_server(connection):
        return True
    if not session_id or read_published_settings(connection.settings.data_dir).get("api_url") != connection.url:
        return False
    return connection.client.session(session_id)["pool"].startswith(POOL_PREFIX)


def _open_session(
    client: Client, private: PrivateServer | None, *, session: str | None, local: bool, **options: Any
) -> Document:
    if session is not None:
        reject_session_options("--no-cwd", "--workspace")
        return client.session(session)
    spec, workspace = options["session_spec"], options["workspace"]
    _set_directory(spec, no_cwd=options["no_cwd"], local=local)
    defaults = _get_workspace_defaults(client, workspace) if private or "agent" not in spec else {}
    agent = spec.get("agent") or defaults.get("agent")
    if agent is None and not is_inside_run():
        agent = private.choose_agent() if private else _choose_served_agent(client)
        click.echo(f"using the agent {agent}", err=True)
        spec["agent"] = agent
    if private:
        spec |= private.session_fields(str(agent), spec, defaults.get("env") or {})
    return client.create_session(**spec, **omit_unset(workspace=workspace))


def _warn_about_unapplied_rules(agent: str) -> None:
    if warning := describe_unapplied_rules(agent):
        print_warning(warning)


def _explain_key(run: Document, session: Document, server: PrivateServer | Connection) -> str | None:
    """Say how to supply the provider's key on this kind of server, if the run failed for lack of one."""
    if not run["error"] or run["error"]["code"] not in _KEY_ERRORS:
        return None
    caller = CallerEnvironment(session["agent"], load_local_profiles(server.settings).get(session["agent"]))
    return caller.explain_key(session, private=isinstance(server, PrivateServer))


def _choose_served_agent(client: Client) -> str:
    from oah.adapters.agents.profiles import load_profiles

    return choose_installed(load_profiles(), [each["name"] for each in client.agents() if each["workers"]])


def _get_workspace_defaults(client: Client, workspace: str | None) -> Document:
    if is_inside_run():
        return {}
    return client.workspace(workspace or client.identity()["workspace_id"] or "default").get("defaults") or {}


def _set_directory(session_spec: Spec, *, no_cwd: bool, local: bool) -> None:
    directories = no_cwd + len(session_spec.keys() & {"cwd", "worktree", "repository"})
    if directories > 1:
        raise click.UsageError("pass only one of --cwd, --no-cwd, --worktree and --repo")
    if not directories and not is_inside_run():
        if local:
            session_spec["cwd"] = os.getcwd()
        else:
            click.echo("the API is remote, so the agent works in a directory on the worker", err=True)


def _close_session(client: Client, session_id: str) -> None:
    try:
        client.close_session(session_id, cancel=True)
    except OahError as error:
        print_warning(f"session {session_id} was not closed: {error.message}")


def _is_model(client: Client, settings: Settings, agent: str) -> bool:
    """Return whether the agent passes its input to a model. Only the server may know a custom profile."""
    if (profile := load_local_profiles(settings).get(agent)) is not None:
        return bool(profile.supported_options) or "signals" in profile.tables
    return not is_inside_run() and any(each["name"] == agent and each.get("options") for each in client.agents())


def _follow_or_cancel(client: Client, run_id: str, follower: RunFollower) -> bool:
    """Follow the run to its end, and return whether the user interrupted it."""
    with report_waiting(client, run_id, queued_only=True), contextlib.suppress(KeyboardInterrupt):
        follower.follow()
        return False
    try:
        client.cancel(run_id)
        click.echo("cancelling; press Ctrl-C again to kill the agent", err=True)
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


def _print_result(run: Document, shown: str, *, quiet: bool, as_json: bool) -> None:
    if as_json:
        emit_json(run)
    else:
        _print_reply(run["output"] or "", shown)
        if not quiet:
            _print_summary(run)
    print_repository_results(run, err=True)
    print_run_warnings(run)


def _print_reply(reply: str, shown: str) -> None:
    """Print the reply, unless stdout and stderr are the same file and the live output ended with it."""
    with contextlib.suppress(OSError):
        if os.path.sameopenfile(sys.stdout.fileno(), sys.stderr.fileno()) and shown.rstrip().endswith(reply.rstrip()):
            return
    write_text(reply if not reply or reply.endswith("\n") else reply + "\n")


def _print_summary(run: Document) -> None:
    print_preview(run["patch"] or "")
    if run["diff"]:
        click.echo(describe_diff(run["diff"]) + (f" (oah run diff {run['id']})" if run["patch"] else ""), err=True)
    if (run.get("session_diff") or {}).get("files") and not run["publication"]:
        click.echo(f"bring the change into your checkout with: oah session apply {run['session_id']}", err=True)
    print_file_warnings(run)
    if usage := describe_usage(run["usage"]):
        click.echo(usage, err=True)
