"""Print a notice only once for each data directory."""

from pathlib import Path

import click

_FILE = "exec.notices"


def print_once(data_dir: Path, *notices: str, again: bool = False) -> None:
    """Print the notices that the data directory has not recorded as shown, and record them.

    With `again`, all notices are printed. Raises OSError.
    """
    with (data_dir / _FILE).open("a+", encoding="utf-8", errors="surrogateescape") as file:
        file.seek(0)
        shown = file.read().splitlines()
        for notice in notices:
            if again or notice not in shown:
                click.echo(notice, err=True)
            if notice not in shown:
                print(notice, file=file)
