"""Move and delete a directory so that an interruption leaves no partial one under its name."""

import errno
import subprocess
from contextlib import suppress
from pathlib import Path

from oah.errors import Conflict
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
    """Free a directory's name, and delete it with its write-protected parts. Raises OSError or Conflict."""
    remove_leftovers(directory)
    directory.rename(_scratch_path(directory))
    try:
        trees.remove(_scratch_path(directory))
    except OSError as error:
        trash = trees.move_to_trash(_scratch_path(directory))
        message = f"some files could not be deleted, and remain in {trash}: {error.strerror}"
        raise Conflict(message, hint="another user may own them; delete that directory as root") from error


def remove_leftovers(directory: Path) -> None:
    """Delete the remains of an interrupted copy to this path, or of its deletion. Raises OSError."""
    with suppress(OSError):
        trees.remove(_scratch_path(directory))
    trees.move_to_trash(_scratch_path(directory))  # Another user's files must not block the project.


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
