"""A session's branch as its clone, the git server and the forge have it."""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

Position = Literal["session_branch", "other_branch", "detached"]
EMPTY_TREE = hashlib.sha1(b"tree 0\0", usedforsecurity=False).hexdigest()
PLACEHOLDER_TEXT = (
    f"tree {EMPTY_TREE}\nauthor OAH <agent@oah.invalid> 0 +0000\ncommitter OAH <agent@oah.invalid> 0 +0000\n\n"
    "Empty repository\n"
).encode()
PLACEHOLDER_COMMIT = hashlib.sha1(
    b"commit %d\0%b" % (len(PLACEHOLDER_TEXT), PLACEHOLDER_TEXT), usedforsecurity=False
).hexdigest()
"""The base commit of a clone whose server has no commits yet. It is never pushed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Commit:
    """A commit that is not on the base branch.

    Attributes:
        authorship: The author's address and timestamp, which an amendment or a rebase keeps.
        files: The new blob of each changed path. For a merge commit, these are the paths that differ from the automatic
            merge. They are read only if a push could replace that commit.
    """

    id: str
    parents: tuple[str, ...] = ()
    authorship: str = ""
    subject: str = ""
    files: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class PullRequestState:
    """The forge's record of a pull request. `head` is its last commit, and is read only once it is no longer open."""

    status: Literal["open", "merged", "closed"]
    head: str | None = None
    base: str = ""
    has_conflict: bool = field(default=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReviewComment:
    """A review or a comment on a pull request. `place` is the file and line, and `written_at` the forge's timestamp."""

    author: str
    written_at: str
    text: str
    place: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Branches:
    """The facts from which OAH decides how to update and publish a session's branch.

    Attributes:
        head: The clone's current commit.
        local: The clone's copy of the session's branch, which differs from `head` if another commit is checked out.
        base: The head of the base branch on the server.
        remote: The head of the session's branch on the server.
        synced: The last `remote` that the clone pushed or took in.
        retired: The last merged commit, after which the clone restarted from the base branch.
        commits: The histories of all these commits without that of the base branch, newest first.
        landings: For published commits whose changes the base branch has or once had, the first commit that had them.
        keeps_changes: Whether `head` has all changes of `synced`, in whatever commits.
        is_empty: Whether merging `head` would leave the base branch as it is.
        is_on_placeholder: Whether the clone's work still starts from the placeholder for an empty repository.
    """

    head: str
    base: str
    position: Position = "session_branch"
    local: str | None = None
    remote: str | None = None
    synced: str | None = None
    retired: str | None = None
    commits: Mapping[str, Commit] = field(default_factory=dict)
    landings: Mapping[str, str] = field(default_factory=dict)
    keeps_changes: bool = False
    is_empty: bool = False
    is_on_placeholder: bool = False
    pull_request: PullRequestState | None = None

    def history(self, tip: str | None) -> set[str]:
        """Return a commit and its ancestors, without those on the base branch."""
        found: set[str] = set()
        pending = [tip] if tip else []
        while pending:
            if (each := pending.pop()) in self.commits and each not in found:
                found.add(each)
                pending += self.commits[each].parents
        return found

    def unmerged(self, tip: str | None) -> set[str]:
        """Return a commit's history without the commits that were merged by a squash or a rebase."""
        return self.history(tip) - self.history(self.retired)

    def list_changes(self, ids: set[str]) -> list[Commit]:
        """Return those of the commits that change files, oldest first."""
        return [each for each in reversed(list(self.commits.values())) if each.id in ids and each.files]

    def list_merges(self, ids: set[str]) -> list[Commit]:
        """Return those of the commits that have several parents, newest first."""
        return [each for each in self.commits.values() if each.id in ids and len(each.parents) > 1]
