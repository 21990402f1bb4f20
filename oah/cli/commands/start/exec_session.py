"""Create the session of an `oah exec`, or prepare an existing one."""

import os
import shutil
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import click

from oah.cli.display.output import format_cell
from oah.cli.errors import print_warning
from oah.cli.parsing.arguments import omit_unset
from oah.cli.server_access.connection import is_inside_run
from oah.cli.server_access.session_keys import find_by_key
from oah.core.model.fields import SETTING_OPTIONS
from oah.errors import Conflict, InvalidRequest, OahError
from oah.runtime.project_data import find_checkout
lazy from oah.cli.commands.start.exec_options import ExecOptions
lazy from oah.cli.commands.start.exec_server import ExecServer
lazy from oah.cli.parsing.spec_options import Spec
lazy from oah.cli.repositories.local_worktree import has_uncommitted_changes
lazy from oah.cli.repositories.unpushed_work import find_unpushed_work
lazy from oah.client import Client
lazy from oah.core import documents


def open_session(server: ExecServer, options: ExecOptions) -> tuple[documents.Session, bool]:
    """Return an open session, and whether to close it afterwards. A session that was open stays open."""
    if not options.resume and options.session is None:
        session = _begin(server, options)
        server.conversations.remember(session)
        return session, not (options.keep or "repository" in session)  # Only an open session can publish its work.
    session = find_session(server, options)
    server.choose_environment(session, options, is_new=False)
    was_open = session["state"] == "open"
    changes = {name: value for name, value in options.stored_spec.items() if name in SETTING_OPTIONS}
    if options.asks_for_own:
        del changes["permissions"]
    with ExitStack() as undo:
        if not was_open:
            session = server.client.reopen_session(session["id"])
            undo.callback(_close_again, server.client, session["id"])
        if options.asks_for_own:
            session = _require_own_permissions(server, session)
        elif "permissions" not in changes and server.has_unstored_owner(session):
            session = _keep_own_permissions(server, session)
        if changes:
            session = server.client.update_session(session["id"], **changes)
        if "permissions" in changes:
            server.forget_owner(session)
        undo.pop_all()
    server.conversations.remember(session)
    return session, not (options.keep or was_open)


def _begin(server: ExecServer, options: ExecOptions) -> documents.Session:
    """Create a session, and record the choices that last for the whole conversation."""
    session = _create(server, options)
    with ExitStack() as undo:
        undo.callback(_close_again, server.client, session["id"])
        server.choose_environment(session, options, is_new=True)
        session = _choose_permissions(server, session, options)
        if options.is_typed:
            server.mark_attended(session)
        undo.pop_all()
    return session


def find_session(server: ExecServer, options: ExecOptions) -> documents.Session:
    """Return the named session, or else this directory's last one. Raises NotFound or Conflict."""
    if options.session is not None:
        session = server.client.session(
            find_by_key(server.client, options.session, options.workspace) or options.session
        )
        server.admit(session, named=True)
        return session
    session = server.conversations.find_last(agent=options.session_spec.get("agent"), workspace=options.workspace)
    server.admit(session, named=False)
    click.echo(f"continuing session {session['id']} with {session['agent']}", err=True)
    if session.get("title"):
        click.echo(format_cell(f"  title: {session['title']}", width=100), err=True)
    return session


def _choose_permissions(server: ExecServer, session: documents.Session, options: ExecOptions) -> documents.Session:
    """Apply `--permissions own` to a new session, so that the user's settings decide what its agent may do.

    This happens on request, and by default if a person has typed the command and the session has no level.
    """
    if options.asks_for_own:
        return _require_own_permissions(server, session)
    if options.is_typed and not session.get("permissions") and server.use_own_permissions(session) is None:
        server.print_notice("your settings decide what the agent may do; to be asked each time, pass --permissions ask")
        return _show_own_permissions(session)
    return session


def _require_own_permissions(server: ExecServer, session: documents.Session) -> documents.Session:
    if (obstacle := server.use_own_permissions(session)) is not None:
        raise InvalidRequest(f"--permissions own is not available, because {obstacle}", hint="choose another level")
    return _show_own_permissions(session)


def _keep_own_permissions(server: ExecServer, session: documents.Session) -> documents.Session:
    """Store in the session the `--permissions own` that an earlier release has recorded elsewhere.

    If that is impossible now, print a warning. The next command tries again.
    """
    try:
        obstacle = server.use_own_permissions(session)
    except Conflict:
        obstacle = "the session still has an active run"
    if obstacle is None:
        return _show_own_permissions(session)
    print_warning(f"your own permissions do not apply, because {obstacle}")
    return session


def _show_own_permissions(session: documents.Session) -> documents.Session:
    return {**session, "permissions": "ask", "own_permissions": True}


def _close_again(client: Client, session_id: str) -> None:
    with suppress(OahError):  # The error that caused this says more.
        client.close_session(session_id)


def _create(server: ExecServer, options: ExecOptions) -> documents.Session:
    spec = options.stored_spec | _choose_directory(options, local=server.local)
    if server.local and "worktree" in spec:
        spec["worktree"] = {**spec["worktree"], "repo": _find_repository(spec["worktree"]["repo"])}
        if "ref" not in spec["worktree"]:
            _warn_about_uncommitted(Path(spec["worktree"]["repo"]))
    if spec.get("repository", {}).get("branch") and not is_inside_run():
        _check_hand_off(server.client, spec["repository"], options.workspace)
    needs_defaults = "agent" not in spec or server.takes_callers_keys()
    defaults = _get_workspace_defaults(server.client, options.workspace) if needs_defaults else {}
    agent = spec.get("agent") or defaults.get("agent")
    if agent is None and not is_inside_run():
        spec |= server.choose_agent(spec, defaults)
        agent = spec["agent"]
    return server.create_session(str(agent), spec | omit_unset(workspace=options.workspace), defaults)


def _find_repository(named: str) -> str:
    """Return the repository that `--worktree` means. In a subdirectory of a checkout, `.` means that checkout."""
    here = Path.cwd()
    top = find_checkout(here)
    if named != str(here) or top is None or top == here or (here / "HEAD").is_file():  # The last is a bare repository.
        return named
    click.echo(f"the worktree is of {top}, and the agent starts at its top", err=True)
    return str(top)


def _warn_about_uncommitted(repository: Path) -> None:
    if has_uncommitted_changes(repository):
        print_warning(f"the worktree starts at the last commit, without your uncommitted changes in {repository}")


def _check_hand_off(client: Client, repository: Spec, workspace: str | None) -> None:
    """Raise Conflict if this checkout has commits on the session's branch that the server lacks. Warn of edits."""
    checkout = find_checkout(Path.cwd())
    if checkout is None or shutil.which("git") is None:
        return
    url = repository.get("url") or _find_stored_url(client, repository.get("name"), workspace)
    if (work := find_unpushed_work(checkout, url, repository["branch"])) is None:
        return
    if work.commits:
        commits = f"{work.commits} commit{'s' if work.commits != 1 else ''}"
        problem = f"your branch {work.branch} has {commits} that {work.remote} lacks, so the agent would not get them"
        raise Conflict(format_cell(problem), hint=format_cell(f"first run: {work.push_command}"))
    if work.has_edits:
        print_warning(format_cell(f"the agent does not get your uncommitted changes in {checkout}"))


def _find_stored_url(client: Client, name: str | None, workspace: str | None) -> str:
    with suppress(OahError):  # Creating the session reports an unknown repository or workspace.
        return next((each["url"] for each in client.repositories(workspace=workspace) if each.get("name") == name), "")
    return ""


def _get_workspace_defaults(client: Client, workspace: str | None) -> dict[str, Any]:
    if is_inside_run():
        return {}
    return client.workspace(workspace or client.identity()["workspace_id"] or "default").get("defaults") or {}


def _choose_directory(options: ExecOptions, *, local: bool) -> Spec:
    if options.no_cwd or options.session_spec.keys() & {"cwd", "worktree", "repository"} or is_inside_run():
        return {}
    if local:
        return {"cwd": os.getcwd()}
    click.echo("the API is remote, so the agent works in a directory on the worker", err=True)
    return {}
