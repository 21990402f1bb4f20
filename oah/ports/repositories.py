"""Interfaces to a session's clone of a remote repository and to the server's pull requests.

Methods raise AgentError with a code that starts with `repository_`, `publish_` or `pull_request_`. Only
`repository_unreachable` is transient, and every call is safe to repeat.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Protocol

from oah.core.model.repository import GitRepository
from oah.core.model.session import Session
from oah.core.parsing.git_url import GitUrl
from oah.ports.homes import PreparedHome

SecretScanner = Callable[[Iterable[bytes]], bool]
"""Returns whether a stream contains a known secret."""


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

    def ignoring_generated(self, *, edits: bool) -> AbstractContextManager[None]:
        """Leave the files that the block creates out of diffs and commits. `edits` includes files that it changes."""

    def excluded_directories(self) -> list[str]:
        """Return the directories that commits leave out although the repository's own rules do not ignore them."""

    def tree(self, commit: str | None = None) -> str:
        """Return the ID of a commit's tree, or of the tree that a commit would have now."""

    def commit(self, message: str) -> str:
        """Commit outstanding changes, if any, and return the head."""

    def has(self, commit: str) -> bool:
        """Return whether the commit is or once was in the current branch's history."""

    def contains(self, commit: str) -> bool:
        """Return whether the commit is in the head's history."""

    def reset(self, commit: str) -> None:
        """Move the branch to a commit and keep the files."""

    def head(self) -> str:
        """Return the current commit."""


class Remote(Protocol):
    """Moves commits between the server and a session's clone, through repositories that the agent cannot reach."""

    def fetch(self) -> str | None:
        """Update the worker's cache, and return the head of the session's branch on the server."""

    def base_branch(self) -> str:
        """Return the target for a pull request: the repository's ref if it is a branch, or the default branch."""

    def check_out(self, base: str | None) -> str:
        """Create the clone at `base` or at the repository's ref, and return that commit."""

    def find_dropped(self, head: str) -> str | None:
        """Return the server's earlier head, if a forced push of `head` dropped it and the clone still builds on it."""

    def merge(self, commit: str, *, dropped: str | None = None) -> None:
        """Merge a fetched commit into the clone, leaving out the history of `dropped`.

        After `publish_conflict`, the files are unchanged.
        """

    def track_base(self) -> None:
        """Bring the clone's copy of the fetched base branch up to date, because the agent cannot fetch it."""

    def merge_base_if_squashed(self, published: str) -> None:
        """Merge the fetched base branch if it has this commit's changes, as after a squash or rebase on the server."""

    def push(self, commit: str, *, base: str, replaces: str | None, has_secret: SecretScanner) -> None:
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
    ) -> tuple[Clone, Remote]:
        """Return both ends without touching either. Raises `repository_forbidden` if the URL is not allowed."""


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

    def update(self, request: PullRequest) -> str | None:
        """Update the branch's open pull request and return its URL, or return None if there is none."""

    def create(self, request: PullRequest) -> str:
        """Open a pull request and return its URL."""
