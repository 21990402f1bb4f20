"""Interfaces to a session's clone of a remote repository and to the server's pull requests.

Methods raise AgentError with a code that starts with `repository_`, `publish_` or `pull_request_`. Only
`repository_unreachable` and `RetryLater` are transient, and every call is safe to repeat.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Protocol

from oah.core.model.branches import Branches, PullRequestState
from oah.core.model.repository import GitRepository
from oah.core.model.session import Session
from oah.core.parsing.git_url import GitUrl
from oah.errors import AgentError
from oah.ports.homes import PreparedHome

SecretScanner = Callable[[Iterable[bytes]], str | None]
"""Returns the name of a known secret that a stream contains."""


class RetryLater(AgentError):
    """The call may succeed after `seconds`. The caller gives up if its waits would add up to more than `patience`."""

    def __init__(self, message: str, *, code: str, seconds: float, patience: float) -> None:
        super().__init__(message, code=code)
        self.seconds, self.patience = seconds, patience


class Progress(Protocol):
    """Connects a long operation to its run."""

    def show(self, text: str) -> None:
        """Add text to the run's live output."""

    def raise_if_stopped(self) -> None:
        """Raise if the run was cancelled, timed out or left this worker."""


class Clone(Protocol):
    """The repository in a session's directory. The agent controls it, so it is used without credentials."""

    def exists(self) -> bool:
        """Return whether the directory holds a repository."""

    def adopt(self) -> str:
        """Give a clone that a fork inherited this session's branch, and return its base commit."""

    def is_set_up(self) -> bool:
        """Return whether the setup command has succeeded on these files."""

    def mark_set_up(self, *, done: bool) -> None:
        """Record whether the setup command has succeeded."""

    def ignoring_generated(self, *, setup: bool) -> AbstractContextManager[None]:
        """Leave the files that the block creates out of diffs and commits. `setup` includes files that it changes."""

    def finish_command(self) -> None:
        """Complete `ignoring_generated` for a block during which the worker was lost."""

    def list_omitted(self) -> list[str]:
        """Return the paths that differ from the head, and that the repository's own rules do not ignore."""

    def lacks_files(self, tree: str, head: str) -> bool:
        """Return whether a file of `tree` is missing from the directory, although no commit since `head` removed it."""

    def restore_tracked(self, paths: Collection[str]) -> list[str]:
        """Check out the tracked files that are missing at or below these paths, and return their names."""

    def write_turn_note(self, text: str) -> None:
        """Store a note about the finished turn with the files."""

    def read_turn_note(self) -> str:
        """Return that note, or an empty string."""

    def tree(self, commit: str | None = None) -> str:
        """Return the ID of a commit's tree, or of the tree that a commit would have now."""

    def commit(self, message: str, tree: str | None = None) -> str:
        """Commit `tree`, or else the outstanding changes, and return the head. No change makes no commit."""

    def contains(self, commit: str) -> bool:
        """Return whether the commit is in the head's history."""

    def reset(self, commit: str) -> None:
        """Move the branch to a commit and keep the files."""

    def head(self) -> str:
        """Return the current commit."""

    def base_commit(self) -> str:
        """Return the commit that the branch started from. After a restore, it may be older than the stored one."""

    def merge(self, commit: str) -> None:
        """Merge a commit. If this or one of the next two methods fails, the agent's work is unchanged."""

    def pick(self, commit: str, picks: Sequence[str]) -> None:
        """Copy some commits from the history of `commit` onto the head."""

    def rebase(self, onto: str, *, without: Sequence[str]) -> None:
        """Move the uncommitted changes, and the commits that are in no history of `without`, onto a commit."""

    def mark_synced(self, commit: str) -> None:
        """Record that the server's branch is at a commit whose work the clone has."""

    def mark_restarted(self, base: str, *, retired: str, synced: str) -> None:
        """Record that the branch now starts at `base`, because the commit `retired` was merged."""


class Remote(Protocol):
    """Moves commits between the server and a session's clone, through repositories that the agent cannot reach."""

    def fetch(self) -> None:
        """Give the clone the server's current branches, because the agent cannot fetch them."""

    def copy_commit(self, commit: str) -> bool:
        """Give the clone a commit that may be on no branch, and return whether it has that commit now."""

    def compare(self, *, closed: str | None, pushed: Collection[str], protected: str | None) -> Branches:
        """Compare the clone with the fetched branches.

        `closed` is the last commit of a pull request that is no longer open. The other arguments are from `Checkout`.
        """

    def base_branch(self) -> str:
        """Return the target for a pull request: the repository's ref if it is a branch, or the default branch."""

    def check_out(self, base: str | None) -> str:
        """Create the clone at `base` or at the repository's ref, and return that commit."""

    def push(self, commit: str, *, base: str, replaces: str | None, find_secret: SecretScanner) -> None:
        """Set the session's branch to a commit of the clone, if the branch is still at `replaces`."""


class Checkouts(Protocol):
    """Opens the repositories of a worker's sessions."""

    def open(
        self,
        session: Session,
        place: PreparedHome,
        repository: GitRepository,
        credential: Callable[[], str | None],
        progress: Progress,
        env: Mapping[str, str] | None = None,
    ) -> tuple[Clone, Remote]:
        """Return both ends without touching either. The session's variables in `env` may set the commits' identity.

        Raises `repository_forbidden` if the URL is not allowed.
        """


@dataclass(frozen=True, slots=True, kw_only=True)
class PullRequest:
    """A pull request to open or update.

    Attributes:
        status: The line about the check. An update changes only this line, the title's draft prefix, and the title
            if `rename` is set.
    """

    repository: GitUrl
    token: str = field(repr=False)
    branch: str
    base: str
    title: str
    description: str
    status: str
    draft: bool = False
    rename: bool = False


class Forge(Protocol):
    """Manages pull requests on GitHub, Gitea, Forgejo and GitLab."""

    def read(self, repository: GitUrl, token: str, url: str) -> PullRequestState:
        """Return the state of the pull request at `url`."""

    def update(self, request: PullRequest) -> str | None:
        """Update the branch's open pull request and return its URL, or return None if there is none."""

    def create(self, request: PullRequest) -> str:
        """Open a pull request and return its URL."""
