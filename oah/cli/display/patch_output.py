"""Print patches. An agent wrote them, so none of their characters may act on the reader's terminal."""

import sys
from collections.abc import Iterable

import click

from oah.cli.display.output import format_cell
from oah.core.parsing.patch import FilePatch
from oah.core.parsing.text import reveal_controls


def print_patch(patch: bytes) -> None:
    """Print a patch with visible control characters in a terminal, and as exact bytes anywhere else."""
    if sys.stdout.isatty():
        click.echo("".join(f"{line}\n" for line in format_patch(patch)), nl=False)
    else:
        click.echo(patch, nl=False)


def format_patch(patch: bytes) -> list[str]:
    """Return a patch's lines for a person. Only a line feed ends a line, as in git."""
    text = patch.decode(errors="backslashreplace")
    return [format_patch_line(line) for line in text.removesuffix("\n").split("\n")] if text else []


def format_patch_line(line: str) -> str:
    """Make a line's invisible characters visible, except for the CRLF ending of an unchanged line."""
    return reveal_controls(line.removesuffix("\r") if line.startswith(" ") else line)


def list_files(files: Iterable[FilePatch], *, err: bool) -> None:
    """Print each file with its kind of change, its line counts and any note about its mode."""
    for file in files:
        counts = "binary" if file.binary else f"+{file.insertions} -{file.deletions}"
        name = f"{file.old_path} -> {file.path}" if file.old_path else file.path
        note = f" ({file.mode_note.replace('_', ' ')})" if file.mode_note else ""
        click.echo(f"{file.change:<9}{counts:<13} {format_cell(name)}{note}", err=err)
