"""Keep the files that a setup, a check or a hook creates out of diffs and commits. `stage.sh` reads the record."""

import contextlib
import json
import os
import re
from collections.abc import Collection, Generator, Iterable
from pathlib import Path

from oah.adapters.git.clone.files import GitFiles
from oah.adapters.git.clone.shell import CloneShell
from oah.core.policy.storage.snapshots import REBUILDABLE_NAMES
from oah.ports.clone import ReportAdditions

_MAX_TRACKED_FILES = 200
_MAX_PATHSPECS = 100
_COMMAND_NOTE = ".git/oah-command"


class GitGeneratedFiles:
    """Implements `GeneratedFiles`."""

    def __init__(self, shell: CloneShell, files: GitFiles) -> None:
        self._shell = shell
        self._files = files

    @contextlib.contextmanager
    def ignoring_generated(
        self, *, setup: bool, is_untouched: bool = False, kept: Collection[str] = (), foreign: Collection[str] = ()
    ) -> Generator[ReportAdditions]:
        """Leave the block's new files out of commits for as long as they are unchanged and not staged."""
        changed: set[str] = set()
        untracked: set[str] = set()
        if not is_untouched:
            before = self._files.scan()
            changed = {*before.added, *before.modified, *kept}
            untracked = self._untracked()
        self._shell.notes.write(_COMMAND_NOTE, json.dumps([sorted(untracked), sorted(changed), setup]))
        self._shell.inspections.clear()
        reports: list[Collection[str]] = []
        try:
            yield reports.append
        finally:
            if is_untouched and reports and self._ignore_additions(set().union(*reports) - {".git"}):
                self._shell.notes.remove(_COMMAND_NOTE)
            else:
                self._record_generated(untracked, changed.union(foreign), setup=setup)

    def finish_command(self) -> None:
        if self._shell.notes.exists(_COMMAND_NOTE):
            with contextlib.suppress(ValueError, TypeError):  # The agent can write the note.
                untracked, changed, setup = json.loads(self._shell.notes.read(_COMMAND_NOTE))
                self._record_generated(set(untracked), set(changed), setup=setup)

    def _ignore_additions(self, names: Collection[str]) -> bool:
        """Add the dependency directories below the top-level paths `names` to `.git/info/exclude`.

        Returns True if git is then known to ignore all new files below those paths.
        """
        if not names or len(names) > _MAX_PATHSPECS:
            return not names
        if not (untracked := self._untracked(*names)):
            return True
        if not all(map(self._contains_dependencies, untracked)):
            return False
        self._exclude(sorted(untracked))
        return not self._untracked(*names)  # The repository's own rules can override an exclusion.

    def _record_generated(self, untracked: set[str], changed: set[str], *, setup: bool) -> None:
        self._exclude(sorted(filter(self._contains_dependencies, self._untracked() - untracked)))
        inspection = self._files.inspect()
        after = {**inspection.added, **inspection.modified} if setup else inspection.added
        generated = {path: entry for path, entry in after.items() if path not in changed}
        self._append(".git/oah-generated", list(generated.values()))
        if setup:  # Local configuration stays out of the agent's own `git add -A` too.
            self._exclude(generated)
        self._shell.notes.remove(_COMMAND_NOTE)

    def _untracked(self, *names: str) -> set[str]:
        script = 'g --literal-pathspecs ls-files -oz --exclude-standard --directory --no-empty-directory -- "$@"'
        return set(self._shell.run(script, *names).split("\0")) - {""}

    def _contains_dependencies(self, path: str) -> bool:
        """Return whether a new directory seems to hold installed dependencies, so that git should ignore all of it.

        It does if it has a well-known name, many files or a nested clone. Any other directory may later receive the
        agent's own files.
        """
        if not path.endswith("/"):
            return False
        if Path(path).name in REBUILDABLE_NAMES:
            return True
        entries = self._shell.run('g --literal-pathspecs ls-files -oz --exclude-standard -- "$1"', path).split("\0")
        return len(entries) > _MAX_TRACKED_FILES or any(entry.endswith("/") for entry in entries)  # a nested clone

    def _exclude(self, paths: Iterable[str]) -> None:
        self._append(".git/info/exclude", ["/" + re.sub(r"[*?\[\\ ]", r"\\\g<0>", path) for path in paths])

    def _append(self, name: str, lines: list[str]) -> None:
        if text := "".join(f"{line}\n" for line in lines if "\n" not in line):
            self._shell.inspections.clear()
            self._shell.run('mkdir -p .git/info && cat >> "$1"', name, stdin=os.fsencode(text))
