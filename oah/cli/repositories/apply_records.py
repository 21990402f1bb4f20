"""Find and delete the records of applies in the user's repositories."""

import os
import shutil
from collections.abc import Collection, Iterable
from pathlib import Path

from oah.adapters.git.apply import JOURNAL, OBJECTS, RECORDS
from oah.cli.repositories.local_checkout import run_git
from oah.errors import Conflict
from oah.files import journal, trees


def find_record_directories(checkouts: Iterable[Path]) -> list[Path]:
    """Return the directories with records in some checkouts, and in the other working trees of their repositories."""
    found: set[Path] = set()
    for checkout in filter(os.path.isdir, set(checkouts) if shutil.which("git") else ()):
        located = run_git(checkout, "rev-parse", "--path-format=absolute", "--git-common-dir")
        if not located.returncode:
            common = Path(os.fsdecode(located.stdout).removesuffix("\n"))
            found.update(common.glob(RECORDS), common.glob(f"worktrees/*/{RECORDS}"))
    return sorted(found)


def list_undone_runs(checkouts: Iterable[Path]) -> set[str]:
    """Return the IDs of the runs of which `oah run diff --undo` has kept copies."""
    labels = (journal.list_labels(str(each / JOURNAL)) for each in find_record_directories(checkouts))
    return {label for each in labels for label in each if label.startswith("run_")}


def forget_applies(checkouts: Iterable[Path], ids: Collection[str], *, keeps_undo: bool) -> None:
    """Delete the records of some sessions' applies, or of some runs' undos. Raises Conflict.

    With `keeps_undo`, the files that the last apply has replaced stay, so that it can still be undone.
    """
    for directory in find_record_directories(checkouts):
        try:
            for label in journal.list_labels(str(directory / JOURNAL)).intersection(ids):
                journal.forget(str(directory / JOURNAL), label, keeps_undo=keeps_undo)
            for objects in (each for each in directory.glob(f"{OBJECTS}/*") if each.name in ids):
                trees.remove(objects)
            # Releases up to 0.9.0 kept several files for each session.
            for path in (each for each in directory.glob("*.*") if each.stem.removesuffix("-unapplied") in ids):
                path.unlink()
        except OSError as error:
            raise Conflict(
                f"cannot delete the records of applies: {error}", hint=f"delete {directory} yourself"
            ) from error
