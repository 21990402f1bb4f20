"""Report what `oah session apply` has done to a checkout."""

from __future__ import annotations

import shlex
from collections.abc import Iterable

import click

from oah.cli.display.output import format_cell
from oah.cli.display.patch_output import list_files
from oah.cli.errors import print_warning
from oah.core.model.sessions.applies import ApplyReport


def report_outcome(outcome: ApplyReport, session: str, directory: str | None) -> None:
    """List the changed files, and warn of everything that did not arrive. `directory` is the session's."""
    list_files(outcome.files, err=False)
    for path in outcome.withheld:
        click.echo(f"{'withheld':<22} {format_cell(click.format_filename(path))}")
    if not (outcome.files or outcome.conflicts or outcome.withheld):
        click.echo("nothing new to merge, so no file was changed", err=True)
    for warning in _list_warnings(outcome, session, directory):
        print_warning(format_cell(click.format_filename(warning)))


def _list_warnings(outcome: ApplyReport, session: str, directory: str | None) -> Iterable[str]:
    for path, commit in outcome.submodules.items():
        yield _advise_on_submodule(path, commit, directory)
    inside = tuple(f"{path}/" for path in outcome.submodules)
    if others := [path for path in outcome.withheld if not f"{path}/".startswith(inside)]:
        reasons = "deletions outside your sparse checkout, or as files of a nested repository"
        yield f"withheld as {reasons}: {', '.join(others)}"
    if outcome.undone:
        yield (
            f"you have changed or removed applied work in {', '.join(outcome.undone)}, and that stays so; "
            f"to merge it again, run: oah session apply --from-base {session}"
        )
    if outcome.filtered:
        yield (
            f"a filter keeps some content of {', '.join(outcome.filtered)} out of git, so the merge has dropped it; "
            f"your earlier files are in {outcome.copies}, and `oah session apply --undo` restores them"
        )


def _advise_on_submodule(path: str, commit: str, directory: str | None) -> str:
    git = f"git -C {shlex.quote(path)}"
    if not commit:
        return f"the session has removed the submodule {path}; to do the same, run: git rm {shlex.quote(path)}"
    source = shlex.quote(f"{directory}/{path}") if directory else "origin"
    return (
        f"the submodule {path} was not moved; once it is checked out, run at the top of your checkout: "
        f"{git} fetch {source} {commit} && {git} checkout {commit}"
    )
