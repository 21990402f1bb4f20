"""Move and delete a directory so that an interruption leaves no partial one under its name."""

from __future__ import annotations

import errno
import subprocess
from pathlib import Path

from oah.files import trees


def move_directory(source: Path, target: Path) -> None:
    """Move a directory to a path that is free or an empty directory. Raises OSError.

    Between file systems, the source is removed only after its complete copy is on disk under the target's name.
    """
    try:
        trees.move(source, target)
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        _copy(source, target)
        delete_directory(source)


def delete_directory(directory: Path) -> None:
    """Delete a directory, including write-protected parts. Raises OSError."""
    remove_leftovers(directory)
    directory.rename(_scratch_path(directory))
    remove_leftovers(directory)


def remove_leftovers(directory: Path) -> None:
    """Delete the remains of an interrupted copy to this path, or of its deletion. Raises OSError."""
    trees.remove(_scratch_path(directory))


def _copy(source: Path, target: Path) -> None:
    """Copy a directory, and give the copy the name `target` once it is complete and on disk.

    This uses cp, because shutil keeps neither hard links nor owners, and fails on sockets.
    """
    draft = _scratch_path(target)
    remove_leftovers(target)
    try:
        _run("cp", "-a", source, draft)
        _run("sync", "-f", draft)
        draft.rename(target)
        _run("sync", "-f", target)
    finally:
        remove_leftovers(target)


def _run(*command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    if done.returncode:
        raise OSError(done.stderr.partition("\n")[0] or f"{command[0]} was stopped")


def _scratch_path(directory: Path) -> Path:
    return directory.with_name(f"{directory.name}.unfinished-move")
