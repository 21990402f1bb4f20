"""Take a run's changes out of the user's checkout.

A run's diff is everything that changed in its directory meanwhile, so it can hold the user's own work or another run's.
"""

import os
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import click

from oah.adapters.git.working_files import WriteFailed
from oah.cli.display.applied import AppliedSession, report_outcome
from oah.cli.display.confirmation import confirm
from oah.cli.display.output import format_cell
from oah.cli.display.patch_output import list_files
from oah.cli.errors import print_warning
from oah.cli.repositories.local_checkout import open_checkout, run_git
from oah.cli.repositories.session_change import find_last_executed
from oah.cli.server_access.connection import Connection
from oah.cli.tasks.task_choice import show_id
from oah.core.parsing.patch import FilePatch, split_patch
from oah.errors import Conflict, Forbidden, InvalidRequest, NotFound
lazy from oah.core import documents

_RECENT_RUNS = 50


class RunUndo:
    """Undoes runs in the checkout around the current directory. Methods raise OahError."""

    def __init__(self, connection: Connection) -> None:
        top = _find_top(Path.cwd())
        if top is None:
            raise InvalidRequest(f"{Path.cwd()} is not in a git repository", hint="change to your checkout first")
        self._top = top
        self._client = connection.client
        self._is_private = connection.is_private
        self._directories: dict[str, str | None] = {}

    def find_last_run(self) -> str:
        """Return the ID of the last run that has worked in this checkout itself, and not in a worktree."""
        runs = self._list_runs(os.getcwd())
        newest = next((each for each in runs if not each["parent_run_id"] and self._is_here(each)), None)
        own = [each for each in runs if newest and each["session_id"] == newest["session_id"]]
        run = find_last_executed([each for each in own if not each["parent_run_id"]])
        if run is None:
            raise NotFound(f"no run has worked in {Path.cwd()}", hint="name one from `oah run list`")
        click.echo(f"using run {show_id(run['id'])}", err=True)
        return run["id"]

    def undo(self, run: documents.Run, patch: bytes, paths: Sequence[str], *, asks: bool) -> None:
        """Take out the run's changes below `paths`, or else all. With `asks`, the user must agree first."""
        files = self._select(split_patch(patch), paths)
        patch = b"".join(each.text for each in files)
        self._require_same_branch(run)
        if asks:
            list_files(files, err=True)
        for warning in self._describe_other_runs(run, files):
            print_warning(format_cell(warning))
        if asks:
            click.echo(
                "This is everything that changed during the run, also by you. To undo less, name paths.", err=True
            )
            confirm("Undo these changes?", abort=True)
        with open_checkout(self._top) as checkout:
            if checkout.recovery:
                print_warning(format_cell(checkout.recovery))
            try:
                outcome = checkout.revert(run["id"], patch)
            except Conflict as error:
                if isinstance(error, WriteFailed) or not (undone := self._list_undone(files)):
                    raise
                raise self._explain_undone(run, files, undone) from error
        report_outcome(outcome, AppliedSession(name=show_id(run["session_id"])))
        self._warn_of_staged(files)
        click.echo("to bring these changes back, run: oah session apply --undo", err=True)

    def _warn_of_staged(self, files: Sequence[FilePatch]) -> None:
        staged = run_git(self._top, "diff", "--cached", "--name-only", "--no-renames", "-z").stdout.split(b"\0")
        if paths := sorted({os.fsdecode(name) for each in files for name in each.raw_paths if name and name in staged}):
            command = shlex.join(["git", "-C", str(self._top), "reset", "-q", "--", *paths])
            print_warning(format_cell(f"the index still has changes of these files; to unstage them, run: {command}"))

    def _list_undone(self, files: Sequence[FilePatch]) -> list[FilePatch]:
        """Return the files that are as they were before the run, as far as their changed lines go."""

        def applies(patch: bytes, *options: str) -> bool:
            return not run_git(self._top, "apply", "--check", *options, stdin=patch).returncode

        if applies(b"".join(each.text for each in files)):
            return list(files)
        return [each for each in files if applies(each.text) and not applies(each.text, "--reverse")]

    def _explain_undone(self, run: documents.Run, files: Sequence[FilePatch], undone: Sequence[FilePatch]) -> Conflict:
        name = show_id(run["id"])
        others = [os.path.relpath(self._top / each.path) for each in files if each not in undone]
        if not others:
            message = f"your files do not have these changes of run {name}, so no file was changed"
            return Conflict(message, hint="if you have undone them, `oah session apply --undo` brings them back")
        paths = ", ".join(each.path for each in undone)
        message = f"these files already lack the changes of run {name}, so no file was changed: {paths}"
        hint = f"to undo the others, run: oah run diff {run['id']} --undo -- {shlex.join(others)}"
        return Conflict(format_cell(message), hint=format_cell(hint))

    def _select(self, files: Sequence[FilePatch], paths: Sequence[str]) -> list[FilePatch]:
        chosen: set[FilePatch] = set()
        for path in paths:
            named = Path(os.path.abspath(path))
            below = [
                each
                for each in files
                if any((self._top / os.fsdecode(name)).is_relative_to(named) for name in each.raw_paths)
            ]
            if not below:
                raise NotFound(
                    format_cell(f"the run has not changed {path}"), hint="`oah run diff --stat` lists its files"
                )
            chosen.update(below)
        return [each for each in files if each in chosen or not paths]

    def _require_same_branch(self, run: documents.Run) -> None:
        branches = run["diff"].get("branches") if run["diff"] else None  # Releases up to 0.10.0 do not record them.
        if not branches or not self._is_here(run):
            return
        before, after = branches
        current = os.fsdecode(run_git(self._top, "branch", "--show-current").stdout).strip() or None
        anyway = f"oah run diff {run['id']} | git apply -R"
        if before != after:
            problem = f"the run's diff includes a switch from {_name(before)} to {_name(after)}"
            hint = f"to undo it all the same, run: {anyway}"
        elif current != after:
            problem = f"the run worked on {_name(after)}, but you are on {_name(current)}"
            hint = f"switch back, or to undo it here, run: {anyway}"
        else:
            return
        raise Conflict(format_cell(f"{problem}, so no file was changed"), hint=hint)

    def _describe_other_runs(self, run: documents.Run, files: Sequence[FilePatch]) -> Iterator[str]:
        """Name the runs that have worked in this checkout since the run began, and their share of its files."""
        own = {each.path for each in files}
        began = run["started_at"] or run["created_at"]
        for other in self._list_runs(self._get_directory(run) or os.getcwd()):
            is_earlier = other["ended_at"] is not None and other["ended_at"] <= began
            if other["id"] == run["id"] or is_earlier or not other["started_at"] or not self._is_here(other):
                continue
            if other["ended_at"] is None:
                yield f"run {show_id(other['id'])} is still working in this checkout, so some changes may be its own"
                continue
            with suppress(NotFound, Forbidden, Conflict):  # Its patch may be missing, or hold a secret.
                if shared := sorted(own & {each.path for each in split_patch(self._client.diff(other["id"]))}):
                    yield f"these files also changed during run {show_id(other['id'])}: {', '.join(shared)}"

    def _list_runs(self, directory: str) -> list[documents.ListedRun]:
        """Return the latest runs of the project's own server, or those of one directory on a shared server."""
        return self._client.runs(cwd=None if self._is_private else directory, limit=_RECENT_RUNS)

    def _is_here(self, run: documents.Run) -> bool:
        directory = self._get_directory(run)
        return directory is not None and _find_top(Path(directory)) == self._top

    def _get_directory(self, run: documents.Run) -> str | None:
        session_id = run["session_id"]
        if session_id not in self._directories:
            self._directories[session_id] = self._client.session(session_id)["cwd"]
        return self._directories[session_id]


def _find_top(directory: Path) -> Path | None:
    top = run_git(directory, "rev-parse", "--show-toplevel").stdout if os.access(directory, os.X_OK) else b""
    return Path(os.fsdecode(top).removesuffix("\n")) if top else None


def _name(branch: str | None) -> str:
    return "a detached HEAD" if branch is None else f"the branch {branch}"
