"""Prepare a clone for a turn, and read and record the effects of its setup."""

import contextlib
import hashlib
import os
import time
from collections.abc import Collection, Sequence
from pathlib import Path

from oah.adapters.git.clone.shell import CloneShell
from oah.files import presence
from oah.ports.clone import CloneState

_LARGE_INDEX_BYTES = 200_000
_SETUP_DONE = ".git/oah-setup-done"
_SETUP_ONCE = ".git/oah-setup-once"
_EXPORTS = ".git/info/oah-exports"
"""The file with the variables that the setup has exported. The setup cache saves this part of `.git`."""
_READ_HISTORY = "g rev-parse HEAD --symbolic-full-name HEAD; g for-each-ref; g ls-files -sv; ls .git/modules 2>&1 || :"


def outdate_files(index: Path, checkout_ns: int | None = None) -> None:
    """Give the git index of a large, new checkout a later timestamp than its files.

    This sleeps for up to a second, unless the files' timestamp `checkout_ns` is already old enough.

    Git distrusts the metadata of a file from the same second as the index. Each staging would read all those files.
    """
    status = index.stat()
    if status.st_size >= _LARGE_INDEX_BYTES:
        second = (checkout_ns or status.st_mtime_ns) // 10**9
        time.sleep(min(max(second + 1.02 - time.time(), 0), 1.02))
        index.touch()


class GitSetup:
    """Implements `CloneSetup`."""

    def __init__(self, shell: CloneShell) -> None:
        self._shell = shell.including("setup.sh")

    def is_vacant(self) -> bool:
        return not (presence.is_directory(self._shell.top) and any(self._shell.top.iterdir()))

    def set_author(self, author: str | None) -> None:
        if author is None and "author" not in self._shell.notes.read(".git/config"):  # There is nothing to remove.
            return
        name, _, email = (author or "").removesuffix(">").rpartition(" <")
        self._shell.call("set_author", author or "", name, email)

    def ensure_directory(self, path: str, *, create: bool) -> bool:
        return bool(self._shell.call("ensure_directory", path, "yes" if create else ""))

    def refresh_index(self) -> None:
        self._shell.call("refresh_index")

    def finish_sharing(self, checkout_ns: int | None) -> None:
        self.refresh_index()
        with contextlib.suppress(OSError):  # Git is then only slower.
            outdate_files(self._shell.top / ".git/index", checkout_ns)

    def read_setup(self) -> str | None:
        return self._shell.notes.read(_SETUP_DONE) if self._shell.notes.exists(_SETUP_DONE) else None

    def was_set_up(self) -> bool:
        return any(self._shell.notes.exists(each) for each in (_SETUP_DONE, _SETUP_ONCE))

    def mark_set_up(self, key: str | None) -> None:
        if key is not None:
            self._shell.notes.write(_SETUP_DONE, key)
        else:
            self._shell.notes.move(_SETUP_DONE, _SETUP_ONCE)

    def write_exports(self, text: str) -> None:
        self._shell.notes.write(_EXPORTS, text)

    def read_exports(self) -> str:
        return self._shell.notes.read(_EXPORTS)

    def digest_files(self, patterns: Sequence[str]) -> str:
        listing = self._shell.call("digest_files", *(f":(glob){each}" for each in patterns)) if patterns else ""
        return hashlib.sha256(os.fsencode(listing)).hexdigest()

    def list_tracked(self, patterns: Sequence[str]) -> frozenset[str]:
        """Return the tracked files that match these globs, including those of submodules."""
        listing = self._shell.run(
            'g ls-files -z --recurse-submodules -- "$@"', *(f":(glob){each}" for each in patterns)
        )
        return frozenset(listing.split("\0")) - {""}

    def list_unmatched(self, patterns: Sequence[str]) -> list[str]:
        return self._shell.call("list_unmatched", *patterns).split("\0")[:-1]

    def list_changed_since(self, commit: str | None) -> frozenset[str]:
        return frozenset(self._shell.call("list_changed_since", commit or "").split("\0")) - {""}

    def touch(self, paths: Collection[str]) -> None:
        if paths:
            self._shell.call("touch_files", stdin=os.fsencode("".join(f"{each}\0" for each in paths)))

    def keep_poetry_in_project(self, *, is_used: bool) -> None:
        self._shell.call("keep_poetry_in_project", "yes" if is_used else "")

    def read_state(self) -> CloneState:
        config: dict[str, list[str]] = {}
        for entry in filter(None, self._shell.run("g config --local -z --list").split("\0")):
            name, has_value, value = entry.partition("\n")
            config.setdefault(name, []).append(value if has_value else "true")
        edited = self._shell.run("g diff -z --name-only --ignore-submodules=untracked HEAD --").split("\0")
        head, _, history = self._shell.run(_READ_HISTORY).partition("\n")
        return CloneState(head=head, edited=frozenset(edited) - {""}, config=config, history=f"{head} {history}")

    def configure(self, name: str, values: Sequence[str]) -> None:
        self._shell.call("configure", name, *values)
