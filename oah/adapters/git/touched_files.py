"""Find the files that a push changes. The repository must be one whose settings the agent cannot edit."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from oah.adapters.git.transport import GitTransport
from oah.ports.repositories import TouchedFiles

_NAMES = ("-r", "-z", "--name-only", "--no-renames", "--ignore-submodules=none")
_MAX_PATHS = 200


@dataclass(frozen=True, slots=True, kw_only=True)
class PendingPush:
    """A planned push of `commit`, which would replace the commit `replaces` as the head of the server's branch.

    `start` is the commit from which the session began. `base_head` is the head of the base branch.
    """

    git: GitTransport
    repository: Path
    commit: str
    start: str
    base_head: str | None
    replaces: str | None

    def list_touched(self) -> TouchedFiles:
        """Return the paths that the unpushed commits change, and those that the whole pull request changes.

        A path counts if any single commit changes it, or if the commits together do. This reads no file's content.
        """
        known = self._keep_existing((self.base_head, self.replaces, self.start))
        fork = self._find_fork_point()
        # Commits that start from an older base bring back its files, although none of them changes those.
        origins = {*known, *([fork] if fork and self._contains_start(fork) else ())}
        differences = {each: self._compare(each) for each in origins}
        unpushed = self._list_per_commit(known) | (set.intersection(*differences.values()) if origins else set())
        proposed = set(unpushed)
        if set(known) != (base := {self.base_head or self.start} & set(known)):
            proposed |= self._list_per_commit(list(base))
        if fork:
            proposed |= differences[fork] if fork in differences else self._compare(fork)
        return TouchedFiles(unpushed=unpushed, proposed=proposed)

    def list_filtered(self) -> dict[str, list[str]]:
        """Return the paths with new content in any unpushed commit, by the filter that `commit` names for them.

        A moved file has no new content. LFS is left out, because OAH provides it.
        """
        git, repository = self.git, self.repository
        if not git.query(repository, "grep", "-l", "filter=", self.commit, "--", ":(glob)**/.gitattributes"):
            return {}
        known = self._keep_existing((self.base_head, self.replaces, self.start))
        commits = git.local(repository, "rev-list", self.commit, "--not", *known)
        options = (
            "--stdin",
            "-c",
            "--root",
            "--no-commit-id",
            "-r",
            "-z",
            "--name-only",
            "-M100%",
            "--diff-filter=AMT",
        )
        paths = git.local(repository, "diff-tree", *options, stdin=f"{commits}\n".encode())
        git.local(repository, "read-tree", self.commit)
        listing = git.local(repository, "check-attr", "--cached", "-z", "--stdin", "filter", stdin=os.fsencode(paths))
        fields = listing.split("\0")
        found: dict[str, list[str]] = {}
        for path, name in sorted(set(zip(fields[::3], fields[2::3], strict=False))):
            if name not in ("unspecified", "unset", "set", "lfs"):
                found.setdefault(name, []).append(path)
        return found

    def format_patch(self, paths: Sequence[str], *, limit: int) -> tuple[bytes, bool]:
        """Return a patch from the server's version of `paths` to `commit`, and whether the patch is complete.

        The patch is cut at `limit` bytes, and covers at most `_MAX_PATHS` paths.
        """
        candidates = self._keep_existing((self.replaces, self.start, self.base_head))
        fork = self._find_fork_point()
        if not self.replaces and fork and self._contains_start(fork):
            candidates.insert(0, fork)
        old = candidates[0] if candidates else self.git.local(self.repository, "mktree")
        options = ("--literal-pathspecs", "diff-tree", "-r", "-p", "--text", "--no-renames", "--ignore-submodules=none")
        with tempfile.TemporaryFile(dir=self.repository) as patch:
            self.git.local(self.repository, *options, old, self.commit, "--", *paths[:_MAX_PATHS], into=patch)
            patch.seek(0)
            return patch.read(limit), not patch.read(1) and len(paths) <= _MAX_PATHS

    def _find_fork_point(self) -> str | None:
        return self.base_head and (self.git.query(self.repository, "merge-base", self.base_head, self.commit) or None)

    def _contains_start(self, commit: str) -> bool:
        return commit == self.start or self.git.query(self.repository, "merge-base", self.start, commit) == self.start

    def _keep_existing(self, commits: Iterable[str | None]) -> list[str]:
        names = "\n".join(filter(None, commits)).encode()
        found = self.git.local(self.repository, "cat-file", "--batch-check=%(objectname)", stdin=names)
        return [each for each in found.splitlines() if each.isalnum()]

    def _list_per_commit(self, excluded: Sequence[str]) -> set[str]:
        """Return the paths that any commit changes. A merge changes those that differ from all its parents."""
        commits = self.git.local(self.repository, "rev-list", self.commit, "--not", *excluded)
        options = ("--stdin", "-c", "--root", "--no-commit-id", *_NAMES)
        return _split(self.git.local(self.repository, "diff-tree", *options, stdin=f"{commits}\n".encode()))

    def _compare(self, old: str) -> set[str]:
        return _split(self.git.local(self.repository, "diff-tree", *_NAMES, old, self.commit))


def _split(listing: str) -> set[str]:
    return set(filter(None, listing.split("\0")))
