"""Find the files that a push changes. The repository must be one whose settings the agent cannot edit."""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from oah.adapters.git.transport import GitTransport
from oah.core.model.repositories.outgoing import FileVersion, FilteredBlob
from oah.core.policy.repositories.outgoing import select_history_only
from oah.ports.repositories import TouchedFiles

_RAW = ("-r", "-z", "--raw", "--no-abbrev", "--no-renames", "--ignore-submodules=none")
_ENTRY = re.compile(r"(\w+)\0|(:+)([^\0]+)\0([^\0]+)\0")
_NO_FILTER = ("unspecified", "unset", "set", "lfs")
"""LFS counts as none, because OAH provides it."""
_MAX_PATHS = 200


class _Version(NamedTuple):
    """A path as a commit leaves it. `blob` is None for a deleted file or a submodule."""

    path: str
    blob: str | None
    is_regular: bool
    commit: str


@dataclass(frozen=True, kw_only=True)
class PendingPush:
    """A planned push of `commit`, which would replace the commit `replaces` as the head of the server's branch.

    `start` is the commit from which the session began. `base_head` is the head of the base branch. The repository
    `server` has the server's objects and no others.
    """

    git: GitTransport
    repository: Path
    server: Path
    commit: str
    start: str
    base_head: str | None
    replaces: str | None

    def list_touched(self) -> TouchedFiles:
        """Return the paths that the unpushed commits change, and those that the whole pull request changes.

        A path counts if any single commit changes it, or if the commits together do. This reads no file's content.
        """
        known, fork = self._known, self._fork_point
        # Commits that start from an older base bring back its files, although none of them changes those.
        origins = {*known, *([fork] if fork and self._contains_start(fork) else ())}
        differences = {each: _list_paths(self._compare(each)) for each in origins}
        unpushed = _list_paths(self._unpushed) | (set.intersection(*differences.values()) if origins else set())
        proposed = set(unpushed)
        if set(known) != (base := {self.base_head or self.start} & set(known)):
            proposed |= _list_paths(self._list_per_commit(list(base)))
        if fork:
            proposed |= differences[fork] if fork in differences else _list_paths(self._compare(fork))
        return TouchedFiles(unpushed=unpushed, proposed=proposed)

    def list_filtered(self) -> list[FilteredBlob]:
        """Return the blobs that the server lacks and whose path has a filter, oldest first.

        The attributes of `commit` decide. For a blob that only the history has, those of any earlier commit count too.
        """
        edits = (each.commit for each in self._unpushed if os.path.basename(each.path) == ".gitattributes")
        sources = [each for each in (self.commit, *(f"{e}^" for e in dict.fromkeys(edits))) if self._has_filters(each)]
        versions = self._keep_new([each for each in self._unpushed if each.is_regular]) if sources else []
        if not versions:
            return []
        listing = self.git.local(self.repository, "ls-tree", "-rz", self.commit)
        final = set(re.findall(r" blob (\w+)\t([^\0]+)", listing))
        found: dict[tuple[str, str], FilteredBlob] = {}
        for source in sources:
            filters = self._read_filters(source, _list_paths(versions))
            for path, blob, _, commit in versions:
                is_final = (blob, path) in final
                if blob and path in filters and (source == self.commit or not is_final):
                    entry = FilteredBlob(path=path, id=blob, filter=filters[path], commit=commit, is_final=is_final)
                    found.setdefault((path, blob), entry)
        return list(dict.fromkeys(found[e.path, e.blob] for e in versions if e.blob and (e.path, e.blob) in found))

    def list_history_only(self) -> list[str]:
        """Return the files for which an unpushed commit has content that the pull request's diff does not show."""
        if all(each.commit == self.commit for each in self._unpushed) or not self._known:
            return []
        old = self._fork_point or self._known[-1]
        shown = [FileVersion(each.path, each.blob) for each in self._compare(old) if each.blob]
        hidden = set(select_history_only([FileVersion(e.path, e.blob) for e in self._unpushed if e.blob], shown))
        candidates = [each for each in self._unpushed if each.blob and FileVersion(each.path, each.blob) in hidden]
        return sorted(_list_paths(self._keep_new(candidates))) if candidates else []

    def format_patch(self, paths: Sequence[str], *, limit: int) -> tuple[bytes, bool]:
        """Return a patch from the server's version of `paths` to `commit`, and whether the patch is complete.

        The patch is cut at `limit` bytes, and covers at most `_MAX_PATHS` paths.
        """
        candidates = self._keep_existing((self.replaces, self.start, self.base_head))
        fork = self._fork_point
        if not self.replaces and fork and self._contains_start(fork):
            candidates.insert(0, fork)
        old = candidates[0] if candidates else self.git.local(self.repository, "mktree")
        options = ("--literal-pathspecs", "diff-tree", "-r", "-p", "--text", "--no-renames", "--ignore-submodules=none")
        with tempfile.TemporaryFile(dir=self.repository) as patch:
            self.git.local(self.repository, *options, old, self.commit, "--", *paths[:_MAX_PATHS], into=patch)
            patch.seek(0)
            return patch.read(limit), not patch.read(1) and len(paths) <= _MAX_PATHS

    @cached_property
    def _known(self) -> list[str]:
        return self._keep_existing((self.base_head, self.replaces, self.start))

    @cached_property
    def _unpushed(self) -> list[_Version]:
        return self._list_per_commit(self._known)

    @cached_property
    def _fork_point(self) -> str | None:
        return self.base_head and (self.git.query(self.repository, "merge-base", self.base_head, self.commit) or None)

    def _contains_start(self, commit: str) -> bool:
        return commit == self.start or self.git.query(self.repository, "merge-base", self.start, commit) == self.start

    def _keep_existing(self, commits: Iterable[str | None]) -> list[str]:
        names = "\n".join(filter(None, commits)).encode()
        found = self.git.local(self.repository, "cat-file", "--batch-check=%(objectname)", stdin=names)
        return [each for each in found.splitlines() if each.isalnum()]

    def _keep_new(self, versions: Sequence[_Version]) -> list[_Version]:
        """Return the versions whose content the server has under no name. An empty file has no content."""
        names = "\n".join(filter(None, (each.blob for each in versions))).encode()
        missing = re.findall(r"(\w+) missing", self.git.local(self.server, "cat-file", "--batch-check", stdin=names))
        sizes = self.git.local(self.repository, "cat-file", "--batch-check", stdin="\n".join(missing).encode())
        new = set(re.findall(r"(\w+) blob [1-9]", sizes))
        return [each for each in versions if each.blob in new]

    def _has_filters(self, commit: str) -> bool:
        return bool(self.git.query(self.repository, "grep", "-l", "filter=", commit, "--", ":(glob)**/.gitattributes"))

    def _read_filters(self, commit: str, paths: Iterable[str]) -> dict[str, str]:
        """Return the filter that a commit's attributes name for each path that has one."""
        self.git.local(self.repository, "read-tree", commit)
        names = os.fsencode("".join(f"{each}\0" for each in paths))
        with tempfile.TemporaryFile(dir=self.repository) as listing:
            self.git.local(
                self.repository, "check-attr", "--cached", "-z", "--stdin", "filter", stdin=names, into=listing
            )
            listing.seek(0)
            fields = os.fsdecode(listing.read()).split("\0")
        return {path: name for path, name in zip(fields[::3], fields[2::3], strict=False) if name not in _NO_FILTER}

    def _list_per_commit(self, excluded: Sequence[str]) -> list[_Version]:
        """Return each commit's changes, oldest first. A merge changes the paths that differ from all its parents."""
        commits = self.git.local(
            self.repository, "rev-list", "--topo-order", "--reverse", self.commit, "--not", *excluded
        )
        options = ("--stdin", "-c", "--root", *_RAW)
        return _parse(self.git.local(self.repository, "diff-tree", *options, stdin=f"{commits}\n".encode()))

    def _compare(self, old: str) -> list[_Version]:
        return _parse(self.git.local(self.repository, "diff-tree", *_RAW, old, self.commit))


def _parse(listing: str) -> list[_Version]:
    """Parse the raw output of `git diff-tree`, whose entries have one colon for each parent."""
    versions = []
    commit = ""
    for header, colons, entry, path in _ENTRY.findall(listing):
        if header:
            commit = header
            continue
        columns = entry.split()
        mode = columns[len(colons)]
        blob = columns[-2] if mode.startswith(("10", "12")) else None
        versions.append(_Version(path, blob, mode.startswith("10"), commit))
    return versions


def _list_paths(versions: Iterable[_Version]) -> set[str]:
    return {each.path for each in versions}
